// Command worker follows a setting and holds a lock. See docs/libraries.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	const key = "config/log-level"
	ctx := context.Background()
	client, err := clientv3.NewFromURL(cmp.Or(os.Getenv("ETCD_ENDPOINT"), "http://127.0.0.1:2379"))
	check(err)

	found, err := client.Get(ctx, key)
	check(err)
	for _, kv := range found.Kvs {
		fmt.Println("log level:", string(kv.Value))
	}
	go func() {
		// Start the watch at the revision after the read, so that no change is missed.
		for response := range client.Watch(ctx, key, clientv3.WithRev(found.Header.Revision+1)) {
			check(response.Err())
			for _, event := range response.Events {
				fmt.Println("log level:", string(event.Kv.Value))
			}
		}
	}()

	// A session renews its lease in the background.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	check(err)
	check(concurrency.NewMutex(session, "locks/report").Lock(ctx))
	fmt.Println("holding the lock")
	<-session.Done()
	log.Fatal("lost the lock")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
