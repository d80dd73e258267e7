package main

import (
	"encoding/json"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

// Gets and acknowledges one message at a time, and prints the fields of `duramen bench --json`.
// The arguments are the seconds and the processes of the servers.
func get(arguments []string) {
	const backlog, valueBytes = 100_000, 100
	if len(arguments) < 2 {
		log.Fatal("get needs the seconds and the processes of the servers")
	}
	seconds := must(strconv.ParseFloat(arguments[0], 64))
	channel := connect(0)
	queue := durable(channel, "gets")
	publish(channel, backlog, "", func(int) string { return queue })
	start, before := time.Now(), cpuSeconds(arguments[1:])
	count := 0.0
	for ; count == 0 || (count < backlog && time.Since(start).Seconds() < seconds); count++ {
		delivery, isThere, err := channel.Get(queue, false)
		check(err)
		if !isThere {
			log.Fatal("the queue is empty after ", count, " messages")
		}
		check(delivery.Ack(false))
	}
	check(json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"records":             count,
		"records_per_s":       count / time.Since(start).Seconds(),
		"server_cpu_s_per_gb": (cpuSeconds(arguments[1:]) - before) / (count * valueBytes / 1e9),
	}))
}

func cpuSeconds(pids []string) (seconds float64) {
	const ticksPerSecond = 100
	for _, pid := range pids {
		stat := string(must(os.ReadFile("/proc/" + pid + "/stat")))
		fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
		seconds += (must(strconv.ParseFloat(fields[11], 64)) + must(strconv.ParseFloat(fields[12], 64))) / ticksPerSecond
	}
	return seconds
}
