// The load client for keyed records. It sends them at a fixed rate with franz-go, reads them with a
// second client, and prints the fields of `duramen bench e2e --json`.
//
// librdkafka would send one request for each partition, and Kafka answers the requests of a
// connection one after the other. franz-go puts many partitions into a request, as Java's client does.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"
)

// load holds the command line.
type load struct {
	servers, pids                    []string
	size, partitions, replicas, rate int
	warmup, measured, linger         time.Duration
}

func parse() (load, error) {
	var it load
	servers := flag.String("servers", "127.0.0.1:9092", "addresses, separated by commas")
	pids := flag.String("pids", "", "processes of the servers, whose CPU time is measured")
	flag.IntVar(&it.size, "size", 1000, "bytes of a value")
	flag.IntVar(&it.partitions, "partitions", 100, "partitions of the topic")
	flag.IntVar(&it.replicas, "replicas", 3, "replicas of each partition")
	flag.IntVar(&it.rate, "rate", 1000, "records per second")
	warmup := flag.Float64("warmup", 2, "seconds before the measurement")
	seconds := flag.Float64("seconds", 6, "seconds of the measurement")
	linger := flag.Int("linger-ms", 5, "how long a batch waits for more records")
	flag.Parse()
	for _, number := range []struct {
		name               string
		value, least, most float64
	}{
		{"size", float64(it.size), 1, 500_000},
		{"partitions", float64(it.partitions), 1, 10_000},
		{"replicas", float64(it.replicas), 1, 9},
		{"rate", float64(it.rate), 1, 100_000},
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
	it, err := parse()
	if err != nil {
		return err
	}
	if err := createTopic(it); err != nil {
		return fmt.Errorf("could not create the topic: %w", err)
	}
	result, err := measure(it)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil || result.Errors == 0 {
		return err
	}
	return errors.New(result.Error)
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}
