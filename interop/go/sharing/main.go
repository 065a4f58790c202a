// Sharing is the Go program of interop/tikv_clients/sharing.py. It also builds with client-go v2.0.7,
// by oldest.mod.
//
//	sharing HOST:PORT,...
package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap/zapcore"
)

func main() {
	log.SetLevel(zapcore.FatalLevel)
	ctx, endpoints := context.Background(), strings.Split(os.Args[1], ",")
	raw, client := must(rawkv.NewClientWithOpts(ctx, endpoints)), must(txnkv.NewClient(endpoints))
	low, high := []byte("a"), []byte("d")
	var keys, values [][]byte
	for number := range 200 {
		keys, values = append(keys, fmt.Appendf(nil, "chunks/0/%03d", number)), append(values, make([]byte, 1000))
	}
	expect := func(what string, found [][]byte) {
		if !slices.EqualFunc(found, keys, bytes.Equal) {
			fmt.Printf("%s finds %d keys: %q\n", what, len(found), found)
			os.Exit(1)
		}
	}
	check(raw.BatchPut(ctx, keys, values))
	round := func() {
		defer func() {
			if problem := recover(); problem != nil {
				fmt.Printf("error %.300q\n", problem)
			}
		}()
		found, _, err := raw.Scan(ctx, low, high, 1000)
		check(err)
		expect("a raw scan", found)
		found, _, err = raw.ReverseScan(ctx, high, low, 1000)
		check(err)
		slices.Reverse(found)
		expect("a raw reverse scan", found)

		txn := must(client.Begin())
		for _, key := range keys {
			check(txn.Set(key, key))
		}
		check(txn.Commit(ctx))
		found = nil
		for iterator := must(must(client.Begin()).Iter(low, high)); iterator.Valid(); check(iterator.Next()) {
			found = append(found, slices.Clone(iterator.Value()))
		}
		expect("a transaction's scan", found)
		// Visits every region. The point is below those of open transactions.
		must(client.GC(ctx, 1))
		fmt.Println("ok")
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		round()
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
