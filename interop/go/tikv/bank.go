package main

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

const (
	accounts = 200
	opening  = 1000
	tellers  = 6
	// Keeps the load low enough for a shared machine.
	pause = 10 * time.Millisecond
)

func account(number int) []byte { return fmt.Appendf(nil, "bank/%03d", number) }

// A teller transfers money, and counts its transfers in a key of its own in the same transaction.
type teller struct {
	client                  *txnkv.Client
	counter                 []byte
	protocol                string
	pessimistic             bool
	committed, undetermined int
}

// runBank prints a line for each event; interop/tikv_clients/faults.py reads them.
func runBank(endpoints []string) {
	client := connect(endpoints, kvrpcpb.APIVersion_V2)
	var keys [][]byte
	for number := range accounts {
		keys = append(keys, account(number))
	}
	write(client, strconv.Itoa(opening), keys...)
	var stop atomic.Bool
	var running sync.WaitGroup
	var all []*teller
	for number := range tellers {
		one := &teller{client: client, counter: fmt.Appendf(nil, "count/%d", number), protocol: protocols[number%3], pessimistic: number >= 3}
		write(client, "0", one.counter)
		all = append(all, one)
	}
	fmt.Println("ready")
	for _, one := range all {
		running.Go(func() { one.work(&stop) })
	}
	running.Go(func() {
		for ; !stop.Load(); time.Sleep(10 * pause) {
			step("audit", func() { audit(client) })
		}
	})
	must(io.Copy(io.Discard, os.Stdin))
	stop.Store(true)
	running.Wait()
	step("last audit", func() {
		audit(client)
		for _, one := range all {
			stored := must(strconv.Atoi(read(must(client.Begin()), one.counter)))
			holds(stored >= one.committed && stored <= one.committed+one.undetermined,
				"%d transfers are stored, of %d committed and %d undetermined", stored, one.committed, one.undetermined)
		}
	})
}

func audit(client *txnkv.Client) {
	total := 0
	iterator := must(must(client.Begin()).Iter([]byte("bank/"), []byte("bank0")))
	for ; iterator.Valid(); check(iterator.Next()) {
		total += must(strconv.Atoi(string(iterator.Value())))
	}
	equal("the total", total, accounts*opening)
	fmt.Println("audit")
}

func (t *teller) work(stop *atomic.Bool) {
	for ; !stop.Load(); time.Sleep(pause) {
		began := time.Now()
		var deadlock *tikverr.ErrDeadlock
		var retryable *tikverr.ErrRetryable
		switch err := t.transfer(); {
		case err == nil:
			t.committed++
			fmt.Println("commit", time.Now().UnixMilli(), time.Since(began).Milliseconds())
		case tikverr.IsErrorUndetermined(err):
			t.undetermined++
			fmt.Println("undetermined")
		case tikverr.IsErrWriteConflict(err), errors.As(err, &deadlock), errors.As(err, &retryable):
			fmt.Println("conflict")
		default:
			fmt.Printf("error %.300q\n", err.Error())
		}
	}
}

func (t *teller) transfer() error {
	txn, err := begin(t.client, t.protocol, t.pessimistic)
	if err != nil {
		return err
	}
	pair, amount := rand.Perm(accounts), rand.IntN(100)
	err = errors.Join(t.add(txn, account(pair[0]), -amount), t.add(txn, account(pair[1]), amount), t.add(txn, t.counter, 1))
	if err != nil {
		return errors.Join(err, txn.Rollback())
	}
	return txn.Commit(ctx)
}

func (t *teller) add(txn *transaction.KVTxn, key []byte, amount int) error {
	var value []byte
	if t.pessimistic {
		values, err := lock(t.client, txn, 30_000, key)
		if err != nil {
			return err
		}
		value = values[string(key)].Value
	} else {
		entry, err := txn.Get(ctx, key)
		if err != nil {
			return err
		}
		value = entry.Value
	}
	return txn.Set(key, []byte(strconv.Itoa(must(strconv.Atoi(string(value)))+amount)))
}
