// Ycsb is go-ycsb with only its drivers for TiKV and etcd; the whole tool would compile some twenty
// databases' clients.
//
//	ycsb load|run tikv|etcd WORKLOAD_FILE [NAME=VALUE ...]
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	_ "github.com/pingcap/go-ycsb/db/tikv"
	"github.com/pingcap/go-ycsb/pkg/client"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	"github.com/pingcap/go-ycsb/pkg/prop"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

func main() {
	if len(os.Args) < 4 || (os.Args[1] != "load" && os.Args[1] != "run") || ycsb.GetDBCreator(os.Args[2]) == nil {
		log.Fatal("usage: ycsb load|run tikv|etcd WORKLOAD_FILE [NAME=VALUE ...]")
	}
	settings := properties.MustLoadFile(os.Args[3], properties.UTF8)
	settings.MustSet(prop.Command, os.Args[1])
	settings.MustSet(prop.DoTransactions, strconv.FormatBool(os.Args[1] == "run"))
	for _, setting := range os.Args[4:] {
		name, value, found := strings.Cut(setting, "=")
		if !found {
			log.Fatalf("%q is not NAME=VALUE", setting)
		}
		settings.MustSet(name, value)
	}
	measurement.InitMeasure(settings)
	workload, err := ycsb.GetWorkloadCreator("core").Create(settings)
	if err != nil {
		log.Fatal(err)
	}
	database, err := ycsb.GetDBCreator(os.Args[2]).Create(settings)
	if err != nil {
		log.Fatal(err)
	}
	began := time.Now()
	client.NewClient(settings, workload, client.DbWrapper{DB: database}).Run(context.Background())
	fmt.Printf("finished in %f s\n", time.Since(began).Seconds())
	measurement.Output()
	if err := database.Close(); err != nil {
		log.Fatal(err)
	}
}
