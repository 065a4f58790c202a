// Tikv drives a cluster with TiKV's Go client. All commands but the first two run until their
// standard input closes.
//
//	tikv script HOST:PORT,...             raw and transactional calls
//	tikv followers HOST:PORT,...          replica and stale reads in each store's zone
//	tikv bank HOST:PORT,...               transfers, which may not fail
//	tikv hold HOST:PORT,...               a pipelined transaction and shared locks that stay open
//	tikv history [-seed N] HOST:PORT,...  transactions for quake to check
//	tikv load [-keys N] [-value N] [-zipf S] [-rate N] HOST:PORT,...  raw reads and writes
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/log"
	"go.uber.org/zap/zapcore"
)

var (
	ctx = context.Background()
	// Shows the log of the client, and how long each step takes.
	isVerbose = os.Getenv("VERBOSE") != ""
)

func main() {
	flags := flag.NewFlagSet("tikv", flag.ExitOnError)
	seed := flags.Uint64("seed", 1, "of what history and load draw")
	var shape loadShape
	flags.IntVar(&shape.keys, "keys", 10_000, "how many keys load writes first")
	flags.IntVar(&shape.valueBytes, "value", 256, "the size of their values")
	flags.Float64Var(&shape.skew, "zipf", 0, "the exponent of their popularity")
	flags.IntVar(&shape.rate, "rate", 1000, "operations a second")
	commands := map[string]func([]string){
		"script":  runScript,
		"bank":    runBank,
		"hold":    runHold,
		"history": func(endpoints []string) { runHistory(endpoints, *seed) },
		"load":    func(endpoints []string) { runLoad(endpoints, *seed, shape) },
	}
	commands["followers"] = runFollowers
	if len(os.Args) < 3 || commands[os.Args[1]] == nil || flags.Parse(os.Args[2:]) != nil || flags.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: tikv script|followers|bank|hold|history|load [FLAGS] HOST:PORT,...")
		os.Exit(2)
	}
	if !isVerbose {
		log.SetLevel(zapcore.FatalLevel)
	}
	commands[os.Args[1]](strings.Split(flags.Arg(0), ","))
	if failed > 0 {
		os.Exit(1)
	}
}

func runScript(endpoints []string) {
	for _, version := range []kvrpcpb.APIVersion{kvrpcpb.APIVersion_V1, kvrpcpb.APIVersion_V2} {
		transactionSteps(endpoints, version)
		rawSteps(endpoints, version)
	}
	// After the other transactions, since the safe point holds for the whole cluster.
	step("garbage collection", func() { collectsGarbage(connect(endpoints, kvrpcpb.APIVersion_V1)) })
	step("garbage collection by region", func() { collectsByRegion(connect(endpoints, kvrpcpb.APIVersion_V1)) })
	step("large values", func() { rawLargeValues(endpoints) })
	fmt.Printf("client-go: %d steps passed, %d failed\n", passed, failed)
}

var passed, failed int

// step runs one part of the script, which fails by panicking.
func step(name string, run func()) {
	defer func() {
		if problem := recover(); problem != nil {
			fmt.Printf("FAILED %s: %+v\n", name, problem)
			failed++
		}
	}()
	began := time.Now()
	run()
	if isVerbose {
		fmt.Fprintln(os.Stderr, name, "took", time.Since(began))
	}
	passed++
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

func equal[T any](what string, got, want T) {
	if !reflect.DeepEqual(got, want) {
		panic(fmt.Sprintf("%s: got %.300v, want %.300v", what, fmt.Sprint(got), fmt.Sprint(want)))
	}
}

func holds(isSo bool, format string, arguments ...any) {
	if !isSo {
		panic(fmt.Sprintf(format, arguments...))
	}
}

func list(words ...string) [][]byte {
	all := make([][]byte, len(words))
	for i, word := range words {
		all[i] = []byte(word)
	}
	return all
}
