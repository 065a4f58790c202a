// Transfer moves 10 from one account to another, in a transaction of TiKV's API.
// docs/book/tutorial.md explains it.
//
//	go run ./tutorial/transfer 127.0.0.1:2379
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"
)

const attemptsMax = 20

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: transfer HOST:PORT[,HOST:PORT...]")
	}
	if err := run(context.Background(), strings.Split(os.Args[1], ",")); err != nil {
		log.Fatal(err)
	}
	fmt.Println("committed")
}

func run(ctx context.Context, endpoints []string) error {
	client, err := txnkv.NewClient(endpoints)
	if err != nil {
		return err
	}
	defer client.Close()
	for attempt := 1; ; attempt++ {
		// Only a conflict is repeated: after another error, the transfer may have happened.
		err := transfer(ctx, client, "account/ann", "account/zoe", 10)
		if !tikverr.IsErrWriteConflict(err) || attempt == attemptsMax {
			return err
		}
		time.Sleep(rand.N(time.Duration(attempt) * 100 * time.Millisecond))
	}
}

func transfer(ctx context.Context, client *txnkv.Client, from, to string, amount int) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	if err := errors.Join(add(ctx, txn, from, -amount), add(ctx, txn, to, amount)); err != nil {
		return errors.Join(err, txn.Rollback())
	}
	return txn.Commit(ctx)
}

// add changes the balance of an account. A new account has 0.
func add(ctx context.Context, txn *txnkv.KVTxn, account string, amount int) error {
	balance := 0
	entry, err := txn.Get(ctx, []byte(account))
	if err == nil {
		balance, err = strconv.Atoi(string(entry.Value))
	}
	if err != nil && !tikverr.IsErrNotFound(err) {
		return err
	}
	return txn.Set([]byte(account), []byte(strconv.Itoa(balance+amount)))
}
