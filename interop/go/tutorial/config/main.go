// Config follows the keys under config/, and prints them after each change. docs/book/tutorial.md
// explains it.
//
//	go run ./tutorial/config 127.0.0.1:2379,127.0.0.1:2479,127.0.0.1:2579
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix   = "config/"
	pageKeys = 100
	timeout  = 10 * time.Second
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: config HOST:PORT[,HOST:PORT...]")
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Args[1], ","),
		// Without pings, a watch would never notice a member that has lost power.
		DialKeepAliveTime:    timeout,
		DialKeepAliveTimeout: timeout,
	})
	if err != nil {
		log.Fatal(err)
	}
	for {
		log.Printf("reading again: %v", follow(context.Background(), client))
		time.Sleep(time.Second)
	}
}

// follow reads the configuration and applies its changes, until it cannot get the next change.
func follow(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	config, revision, err := load(ctx, client)
	if err != nil {
		return err
	}
	use(config)
	for reply := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
		if err := reply.Err(); err != nil {
			return err
		}
		for _, event := range reply.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(config, string(event.Kv.Key))
			} else {
				config[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
		use(config)
	}
	return errors.New("the watch has ended")
}

// load reads the configuration in pages, all of them at the revision that it returns.
func load(ctx context.Context, client *clientv3.Client) (map[string]string, int64, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	config := map[string]string{}
	start := prefix
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	var revision int64 // Zero reads the newest revision.
	for {
		page, err := client.Get(ctx, start, end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		if err != nil {
			return nil, 0, err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, pair := range page.Kvs {
			config[string(pair.Key)] = string(pair.Value)
			start = string(pair.Key) + "\x00"
		}
		if !page.More {
			return config, revision, nil
		}
	}
}

// use stands for the application. It must copy the map if it keeps it.
func use(config map[string]string) {
	line, _ := json.Marshal(config) // A map of strings always has an encoding.
	fmt.Printf("%s\n", line)
}
