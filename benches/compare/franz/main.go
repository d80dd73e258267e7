// The load client for Kafka's protocol. It runs one workload with franz-go, and prints the fields of
// `duramen bench --json`.
//
// librdkafka would send one request for each partition, and Kafka answers the requests of a
// connection one after the other. franz-go puts many partitions into a request, as Java's client does.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"
)

// patience is the time for all but the warm-up and the measurement, such as the start of a cluster.
const patience = 4 * time.Minute

var workloads = map[string]func(context.Context, load) (report, error){
	"produce":      produce,
	"wait":         waitForEach,
	"consume":      replay,
	"e2e":          endToEnd,
	"transactions": transactions,
	"commits":      commits,
}

// load holds the command line.
type load struct {
	workload, topic                  string
	servers, pids                    []string
	size, partitions, replicas, rate int
	clients, batchBytes, preloadMB   int
	warmup, measured, linger         time.Duration
	isKept                           bool
}

func parse(arguments []string) (load, error) {
	var it load
	if len(arguments) == 0 || (workloads[arguments[0]] == nil && arguments[0] != "delete") {
		return it, errors.New("name a workload: produce, wait, consume, e2e, transactions, commits or delete")
	}
	it.workload = arguments[0]
	flags := flag.NewFlagSet(it.workload, flag.ExitOnError)
	servers := flags.String("servers", "127.0.0.1:9092", "addresses, separated by commas")
	pids := flags.String("pids", "", "processes of the servers, whose CPU time is measured")
	flags.StringVar(&it.topic, "topic", "bench", "the topic, which is created if it is missing")
	flags.BoolVar(&it.isKept, "keep", false, "do not delete the topic afterwards")
	flags.IntVar(&it.size, "size", 1000, "bytes of a value")
	flags.IntVar(&it.partitions, "partitions", 12, "partitions of the topic")
	flags.IntVar(&it.replicas, "replicas", 3, "replicas of each partition")
	flags.IntVar(&it.rate, "rate", 1000, "records per second (e2e)")
	flags.IntVar(&it.clients, "clients", 1, "clients that run at a time; in e2e, consumers")
	flags.IntVar(&it.batchBytes, "batch-bytes", 1_000_000, "largest batch; with 0, consume writes each record alone")
	flags.IntVar(&it.preloadMB, "preload-mb", 36, "what is written before it is read (consume)")
	warmup := flags.Float64("warmup", 2, "seconds before the measurement")
	seconds := flags.Float64("seconds", 6, "seconds of the measurement")
	linger := flags.Int("linger-ms", 5, "how long a batch waits for more records")
	if err := flags.Parse(arguments[1:]); err != nil {
		return it, err
	}
	for _, number := range []struct {
		name               string
		value, least, most float64
	}{
		{"size", float64(it.size), 1, 500_000},
		{"partitions", float64(it.partitions), 1, 10_000},
		{"replicas", float64(it.replicas), 1, 9},
		{"rate", float64(it.rate), 1, 100_000},
		{"clients", float64(it.clients), 1, 1000},
		{"batch-bytes", float64(it.batchBytes), 0, 1_000_000},
		{"preload-mb", float64(it.preloadMB), 1, 10_000},
		{"warmup", *warmup, 0, 3600},
		{"seconds", *seconds, 1, 3600},
		{"linger-ms", float64(*linger), 0, 1000},
	} {
		if !(number.least <= number.value && number.value <= number.most) {
			return it, fmt.Errorf("--%s must be from %g to %g", number.name, number.least, number.most)
		}
	}
	it.servers = strings.Split(*servers, ",")
	it.pids = strings.FieldsFunc(*pids, func(letter rune) bool { return letter == ',' })
	it.warmup = time.Duration(*warmup * float64(time.Second))
	it.measured = time.Duration(*seconds * float64(time.Second))
	it.linger = time.Duration(*linger) * time.Millisecond
	return it, nil
}

func run() error {
	it, err := parse(os.Args[1:])
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), it.warmup+it.measured+patience)
	defer cancel()
	if it.workload == "delete" {
		return deleteTopic(ctx, it)
	}
	if err := createTopic(ctx, it); err != nil {
		return fmt.Errorf("could not create the topic: %w", err)
	}
	result, err := workloads[it.workload](ctx, it)
	if err != nil {
		return err
	}
	if !it.isKept {
		if err := deleteTopic(ctx, it); err != nil {
			return fmt.Errorf("could not delete the topic: %w", err)
		}
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}
