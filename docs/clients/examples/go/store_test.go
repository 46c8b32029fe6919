// Gives each test an empty node on free ports. Run `go test store_test.go`.

package main

import (
	"context"
	"encoding/json"
	"os/exec"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func startNode(t *testing.T) *clientv3.Client {
	dir := t.TempDir()
	t.Cleanup(func() { exec.Command("raftkv", "dev", "wipe", "--dir", dir).Run() })
	start := exec.Command("raftkv", "dev", "start", "--dir", dir, "--nodes", "1", "--etcd", "--base-port", "0", "-o", "json")
	output, err := start.CombinedOutput()
	var started struct {
		Endpoints []string `json:"etcd_endpoints"`
	}
	if err != nil || json.Unmarshal(output, &started) != nil {
		t.Fatalf("%v: %s", err, output)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: started.Endpoints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

func TestANewStoreIsEmpty(t *testing.T) {
	all, err := startNode(t).Get(context.Background(), "", clientv3.WithPrefix())
	if err != nil || all.Count != 0 {
		t.Fatal(all, err)
	}
}
