// Lock waits for the lock jobs/report, and then writes the key report each second, until it loses
// the lock. docs/book/tutorial.md explains it.
//
//	go run ./tutorial/lock 127.0.0.1:2379,127.0.0.1:2479,127.0.0.1:2579
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var errLost = errors.New("the lock is lost")

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: lock HOST:PORT[,HOST:PORT...]")
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Args[1], ","),
		DialTimeout: 10 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	if err = work(client); errors.Is(err, context.Canceled) {
		err = errLost
	}
	log.Fatal(err)
}

func work(client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	defer session.Close() // It revokes the lease, which releases the lock.
	ctx := session.Ctx()  // It is canceled when the lease can no longer be renewed.

	mutex := concurrency.NewMutex(session, "jobs/report")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	own, err := client.Get(ctx, mutex.Key())
	if err != nil {
		return err
	}
	if len(own.Kvs) == 0 {
		return errLost
	}
	token := own.Kvs[0].CreateRevision
	fmt.Println("token", token)

	for {
		write := clientv3.OpPut("report", fmt.Sprint("written with token ", token))
		reply, err := client.Txn(ctx).If(mutex.IsOwner()).Then(write).Commit()
		if err != nil {
			return err
		}
		if !reply.Succeeded {
			return errLost
		}
		time.Sleep(time.Second)
	}
}
