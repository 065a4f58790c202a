// Command paced calls members with etcd's Go client at a fixed pace, until its input ends.
//
// usage: paced ENDPOINT,... PREFIX MILLISECONDS
//
// At each tick it puts a new key below PREFIX, whether or not earlier calls have returned. For
// each line of input, which is a key and the SHA-256 of its value, it makes a linearizable read.
// No call is repeated. Each prints a line of JSON, which ../../lasting_faults/clients.py reads.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// The default of etcdctl.
	callTimeout = 5 * time.Second
	valueBytes  = 256
)

type call struct {
	Kind   string `json:"kind"`
	Key    string `json:"key"`
	Digest string `json:"digest"`
	// Seconds since the epoch.
	Began   float64 `json:"began"`
	Ended   float64 `json:"ended"`
	Error   string  `json:"error"`
	IsWrong bool    `json:"is_wrong"`
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: paced ENDPOINT,... PREFIX MILLISECONDS")
	}
	pace, err := strconv.Atoi(os.Args[3])
	if err != nil || pace <= 0 {
		log.Fatalf("%q is no positive number of milliseconds", os.Args[3])
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ","), Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	lines := make(chan string)
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			lines <- input.Text()
		}
		close(lines)
	}()
	var calls sync.WaitGroup
	defer calls.Wait()
	ticks := time.Tick(time.Duration(pace) * time.Millisecond)
	for number := 0; ; number++ {
		select {
		case <-ticks:
			calls.Go(func() { put(client, fmt.Sprint(os.Args[2], number)) })
		case line, isOpen := <-lines:
			if !isOpen {
				return
			}
			key, wanted, _ := strings.Cut(line, " ")
			calls.Go(func() { get(client, key, wanted) })
		}
	}
}

func put(client *clientv3.Client, key string) {
	value := make([]byte, valueBytes)
	_, _ = rand.Read(value)
	report(call{Kind: "put", Key: key, Digest: digest(value)}, func(ctx context.Context) (bool, error) {
		_, err := client.Put(ctx, key, string(value))
		return false, err
	})
}

func get(client *clientv3.Client, key, wanted string) {
	report(call{Kind: "get", Key: key, Digest: wanted}, func(ctx context.Context) (bool, error) {
		answer, err := client.Get(ctx, key)
		return err == nil && (len(answer.Kvs) != 1 || digest(answer.Kvs[0].Value) != wanted), err
	})
}

var output sync.Mutex

func report(made call, send func(context.Context) (isWrong bool, err error)) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	made.Began = now()
	isWrong, err := send(ctx)
	made.Ended = now()
	made.IsWrong = isWrong
	if err != nil {
		made.Error = err.Error()
	}
	output.Lock()
	defer output.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(made); err != nil {
		log.Fatal(err)
	}
}

func digest(value []byte) string {
	return fmt.Sprintf("%x", sha256.Sum256(value))
}

func now() float64 {
	return float64(time.Now().UnixMicro()) / 1e6
}
