package main

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ticksPerSecond is the unit of the CPU times in /proc.
const ticksPerSecond = 100

// usage is CPU time in seconds.
type usage struct{ servers, client float64 }

// meter sends the CPU time that was used while the measured records were due.
func meter(plan schedule, pids []string) <-chan usage {
	used := make(chan usage, 1)
	go func() {
		time.Sleep(time.Until(plan.due(plan.first)))
		servers, client := cpuSeconds(pids...), cpuSeconds("self")
		time.Sleep(time.Until(plan.due(plan.last)))
		used <- usage{cpuSeconds(pids...) - servers, cpuSeconds("self") - client}
	}()
	return used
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

type report struct {
	Records          int     `json:"records"`
	MBPerSecond      float64 `json:"mb_per_s"`
	RecordsPerSecond float64 `json:"records_per_s"`
	ServerCPU        float64 `json:"server_cpu_s_per_gb"`
	ClientCPU        float64 `json:"client_cpu_s_per_gb"`
	P50              int64   `json:"p50_us"`
	P99              int64   `json:"p99_us"`
	P999             int64   `json:"p999_us"`
	Max              int64   `json:"max_us"`
	Errors           int     `json:"errors"`
	Error            string  `json:"error,omitempty"`
}

// newReport needs at least one latency.
func newReport(it load, latencies []time.Duration, used usage, failure error) report {
	slices.Sort(latencies)
	quantile := func(share float64) int64 {
		return latencies[int(share*float64(len(latencies)-1))].Microseconds()
	}
	records, seconds := float64(len(latencies)), it.measured.Seconds()
	gigabytes := records * float64(it.size) / 1e9
	result := report{
		Records:          len(latencies),
		MBPerSecond:      gigabytes * 1e3 / seconds,
		RecordsPerSecond: records / seconds,
		ServerCPU:        used.servers / gigabytes,
		ClientCPU:        used.client / gigabytes,
		P50:              quantile(0.5),
		P99:              quantile(0.99),
		P999:             quantile(0.999),
		Max:              quantile(1),
	}
	if failure != nil {
		result.Errors, result.Error = 1, failure.Error()
	}
	return result
}
