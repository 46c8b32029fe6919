// Connects to the nodes in KV_URLS with TLS. The other programs of this folder are built together with this file.

package main

import (
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func connect() *clientv3.Client {
	tls, err := transport.TLSInfo{TrustedCAFile: "ca.crt", CertFile: "app.crt", KeyFile: "app.key"}.ClientConfig()
	check(err)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(os.Getenv("KV_URLS"), ","),
		TLS:                  tls,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
	})
	check(err)
	return client
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
