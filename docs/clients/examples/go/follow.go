// Prints the keys under `app/`, and then each change. Run `go run connect.go follow.go`.

package main

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func follow(client *clientv3.Client) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	all, err := client.Get(ctx, "app/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	fmt.Println("all keys follow")
	for _, kv := range all.Kvs {
		fmt.Printf("%s is %s\n", kv.Key, kv.Value)
	}
	for changes := range client.Watch(ctx, "app/", clientv3.WithPrefix(), clientv3.WithRev(all.Header.Revision+1)) {
		for _, event := range changes.Events {
			fmt.Printf("%s %s %s\n", event.Type, event.Kv.Key, event.Kv.Value)
		}
		err = changes.Err()
	}
	return err
}

func main() {
	client := connect()
	for {
		log.Print(follow(client))
		time.Sleep(time.Second)
	}
}
