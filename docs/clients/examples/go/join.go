// Adds names to the list in the key `members`, with a compare-and-set. Run `go run connect.go join.go ann bob`.

package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func tryToJoin(client *clientv3.Client, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	found, err := client.Get(ctx, "members")
	if err != nil {
		return false, err
	}
	var members []string
	var revision int64 // 0 stands for a missing key
	if len(found.Kvs) > 0 {
		revision = found.Kvs[0].ModRevision
		check(json.Unmarshal(found.Kvs[0].Value, &members))
	}
	if slices.Contains(members, name) {
		return true, nil
	}
	value, _ := json.Marshal(append(members, name))
	unchanged := clientv3.Compare(clientv3.ModRevision("members"), "=", revision)
	result, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut("members", string(value))).Commit()
	return err == nil && result.Succeeded, err
}

func main() {
	client := connect()
	for _, name := range os.Args[1:] {
		for joined, err := false, error(nil); !joined; {
			if joined, err = tryToJoin(client, name); err != nil {
				log.Print(err)
				time.Sleep(time.Second)
			}
		}
	}
}
