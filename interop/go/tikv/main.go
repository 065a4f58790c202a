// Tikv drives a cluster with TiKV's Go client: a script of raw and transactional calls, or a bank
// that runs until its standard input closes.
//
//	tikv script|bank HOST:PORT,...
package main

import (
	"context"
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
	if len(os.Args) != 3 || (os.Args[1] != "script" && os.Args[1] != "bank") {
		fmt.Fprintln(os.Stderr, "usage: tikv script|bank HOST:PORT,...")
		os.Exit(2)
	}
	if !isVerbose {
		log.SetLevel(zapcore.FatalLevel)
	}
	endpoints := strings.Split(os.Args[2], ",")
	if os.Args[1] == "bank" {
		runBank(endpoints)
	} else {
		runScript(endpoints)
	}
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
