// Command restarts makes calls with etcd's Go client until its input ends. ../../restarts.py describes them and the output.
//
// usage: restarts ENDPOINT[,ENDPOINT...]
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	callTimeout = 30 * time.Second
	largeBytes  = 2_000_000
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: restarts ENDPOINT[,ENDPOINT...]")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ","), DialTimeout: callTimeout})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	var isOver atomic.Bool
	var loops sync.WaitGroup
	for _, kind := range []string{"put", "txn", "read", "read"} {
		loops.Go(func() {
			for number := 0; !isOver.Load(); number++ {
				report(client, kind, fmt.Sprintf("written/go/%s/%d", kind, number))
			}
		})
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	isOver.Store(true)
	loops.Wait()
}

func report(client *clientv3.Client, kind, key string) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	began := time.Now()
	header, err := call(ctx, client, kind, key)
	failure := ""
	if err != nil {
		failure = fmt.Sprintf("%q", err)
	}
	fmt.Println(kind, key, began.UnixMicro(), time.Now().UnixMicro(), header.GetMemberId(), header.GetRevision(), failure)
}

func call(ctx context.Context, client *clientv3.Client, kind, key string) (*pb.ResponseHeader, error) {
	switch kind {
	case "put":
		answer, err := client.Put(ctx, key, "v")
		if err != nil {
			return nil, err
		}
		return answer.Header, nil
	case "txn":
		answer, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version("absent"), "=", 0)).Then(clientv3.OpPut(key, "v")).Commit()
		if err != nil {
			return nil, err
		}
		return answer.Header, nil
	default:
		answer, err := client.Get(ctx, "large/", clientv3.WithPrefix())
		if err != nil {
			return nil, err
		}
		size := 0
		for _, pair := range answer.Kvs {
			size += len(pair.Value)
		}
		if size != largeBytes {
			return nil, errors.New("a wrong answer")
		}
		return answer.Header, nil
	}
}
