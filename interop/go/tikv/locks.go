package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// runHold keeps a pipelined transaction and shared locks open from each round of
// interop/tikv_clients/sharing.py to the next.
func runHold(endpoints []string) {
	client := connect(endpoints, kvrpcpb.APIVersion_V1)
	commit, release := openPipelined(client), openShared(client)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); fmt.Println("ok") {
		commit()
		release()
		commit, release = openPipelined(client), openShared(client)
	}
}

// openPipelined flushes two generations. Its result reads them back and commits.
func openPipelined(client *txnkv.Client) func() {
	keys := list("0/flushed", "p/flushed", "p/deleted")
	write(client, "old", keys...)
	txn := must(client.Begin(tikv.WithPipelinedMemDB()))
	flush := func() {
		must(txn.GetMemBuffer().Flush(true))
		check(txn.GetMemBuffer().FlushWait())
	}
	for _, key := range keys {
		check(txn.Set(key, make([]byte, 1000)))
	}
	flush()
	check(errors.Join(txn.Set(keys[0], []byte("new")), txn.Set(keys[1], []byte("new")), txn.Delete(keys[2])))
	flush()
	all := func(txn *transaction.KVTxn) string {
		return read(txn, keys[0]) + " " + read(txn, keys[1]) + " " + read(txn, keys[2])
	}
	return func() {
		equal("a reader beside the flushes", all(must(client.Begin())), "old old old")
		equal("its own flushes", all(txn), "new new absent")
		check(txn.Commit(ctx))
		equal("after the commit", all(must(client.Begin())), "new new absent")
	}
}

// openShared has two transactions share a key. Its result shows that each keeps a writer out.
func openShared(client *txnkv.Client) func() {
	key := []byte("p/shared")
	write(client, "parent", key)
	var holders []*transaction.KVTxn
	for _, primary := range list("0/first", "0/second") {
		txn := must(begin(client, "1pc", true))
		must(lock(client, txn, kv.LockAlwaysWait, primary))
		request := kv.NewLockCtx(must(client.GetTimestamp(ctx)), kv.LockNoWait, time.Now())
		request.InShareMode = true
		check(txn.LockKeys(ctx, request, key))
		holders = append(holders, txn)
	}
	return func() {
		equal("a read under shared locks", read(must(client.Begin()), key), "parent")
		for _, holder := range holders {
			writer := must(begin(client, "2pc", true))
			_, err := lock(client, writer, kv.LockNoWait, key)
			holds(errors.Is(err, tikverr.ErrLockAcquireFailAndNoWaitSet), "a writer under a shared lock: %v", err)
			check(writer.Rollback())
			check(holder.Commit(ctx))
		}
		write(client, "changed", key)
	}
}

func lockAhead(client *txnkv.Client) {
	ahead := must(client.GetTimestamp(ctx)) + oracle.ComposeTS(10_000, 0)
	txn := must(client.Begin(tikv.WithStartTS(ahead)))
	txn.SetPessimistic(true)
	check(txn.LockKeys(ctx, kv.NewLockCtx(ahead, kv.LockNoWait, time.Now()), []byte("ahead")))
	check(txn.Rollback())
}
