package main

import (
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"quorate/interop/cluster"
)

const sentBytes = "etcd_network_peer_sent_bytes_total"

// metric is the sum of a family's series; 0 while the member does not answer.
func metric(m *cluster.Member, family string) (sum float64) {
	answer, err := (&http.Client{Timeout: patience}).Get("http://" + m.Client + "/metrics")
	if err != nil {
		return 0
	}
	defer answer.Body.Close()
	for line := range strings.SplitSeq(string(must(io.ReadAll(answer.Body))), "\n") {
		if strings.HasPrefix(line, family+" ") || strings.HasPrefix(line, family+"{") {
			sum += must(strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64))
		}
	}
	return sum
}

func (s *servers) cpuSeconds() (sum float64) {
	for _, m := range s.Members {
		sum += metric(m, "process_cpu_seconds_total")
	}
	return sum
}

func percentile(values []float64, share int) float64 {
	return slices.Sorted(slices.Values(values))[(len(values)-1)*share/100]
}

// medians gives the median of each column.
func medians(runs [][]float64) (all []float64) {
	for column := range runs[0] {
		var values []float64
		for _, run := range runs {
			values = append(values, run[column])
		}
		all = append(all, percentile(values, 50))
	}
	return all
}
