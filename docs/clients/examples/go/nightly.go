// Works under a lock, and writes the key `report` only if it still holds the lock.
// Run `go run connect.go nightly.go TEXT`.

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	ctx := context.Background()
	client := connect()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	check(err)
	defer session.Close() // releases the lock
	lock := concurrency.NewMutex(session, "nightly")
	check(lock.Lock(ctx))
	fmt.Println("locked")
	time.Sleep(3 * time.Second) // the work
	for {
		result, err := client.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut("report", os.Args[1])).Commit()
		if err == nil && result.Succeeded {
			return
		} else if err == nil {
			log.Fatal("the lock was lost")
		}
		log.Print(err)
		time.Sleep(time.Second)
	}
}
