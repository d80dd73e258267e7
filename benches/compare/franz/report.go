package main

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ticksPerSecond is the unit of the CPU times in /proc.
const ticksPerSecond = 100

// usage holds seconds: of the clock, and of the CPU time of the servers and of this client.
type usage struct{ elapsed, servers, client float64 }

var started = time.Now()

func usedSoFar(pids []string) usage {
	return usage{time.Since(started).Seconds(), cpuSeconds(pids...), cpuSeconds("self")}
}

func (now usage) since(before usage) usage {
	return usage{now.elapsed - before.elapsed, now.servers - before.servers, now.client - before.client}
}

// cpuSeconds leaves out a process that has ended. compare.py reports that.
func cpuSeconds(pids ...string) (seconds float64) {
	for _, pid := range pids {
		stat, _ := os.ReadFile("/proc/" + pid + "/stat")
		fields := strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))
		if len(fields) > 12 {
			user, _ := strconv.ParseFloat(fields[11], 64)
			system, _ := strconv.ParseFloat(fields[12], 64)
			seconds += (user + system) / ticksPerSecond
		}
	}
	return seconds
}

// report counts a transaction or a commit as one record.
type report struct {
	Records          int64   `json:"records"`
	MBPerSecond      float64 `json:"mb_per_s"`
	RecordsPerSecond float64 `json:"records_per_s"`
	ServerCPU        float64 `json:"server_cpu_s_per_gb"`
	ClientCPU        float64 `json:"client_cpu_s_per_gb"`
	P50              int64   `json:"p50_us,omitempty"`
	P99              int64   `json:"p99_us,omitempty"`
	P999             int64   `json:"p999_us,omitempty"`
	Max              int64   `json:"max_us,omitempty"`
}

func newReport(it load, records int64, latencies []time.Duration, used usage) (report, error) {
	if records == 0 {
		return report{}, errors.New("nothing was finished during the measurement")
	}
	slices.Sort(latencies)
	quantile := func(share float64) int64 {
		if len(latencies) == 0 {
			return 0
		}
		return latencies[int(share*float64(len(latencies)-1))].Microseconds()
	}
	gigabytes := float64(records) * float64(it.size) / 1e9
	return report{
		Records:          records,
		MBPerSecond:      gigabytes * 1e3 / used.elapsed,
		RecordsPerSecond: float64(records) / used.elapsed,
		ServerCPU:        used.servers / gigabytes,
		ClientCPU:        used.client / gigabytes,
		P50:              quantile(0.5),
		P99:              quantile(0.99),
		P999:             quantile(0.999),
		Max:              quantile(1),
	}, nil
}
