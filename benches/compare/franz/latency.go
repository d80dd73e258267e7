package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// schedule is an open loop: the latency of a record counts from the time at which it was due, even
// if the client could not take it then. The records from first to last, exclusive, are measured.
type schedule struct {
	start             time.Time
	rate, first, last int
}

func newSchedule(it load) schedule {
	first := int(it.warmup.Seconds() * float64(it.rate))
	last := first + int(it.measured.Seconds()*float64(it.rate))
	return schedule{time.Now().Add(50 * time.Millisecond), it.rate, first, last}
}

func (plan schedule) due(number int) time.Time {
	return plan.start.Add(time.Duration(number) * time.Second / time.Duration(plan.rate))
}

// endToEnd writes to the partitions in turn at a fixed rate. Each consumer reads all new records.
func endToEnd(ctx context.Context, it load) (report, error) {
	producer, err := batchingProducer(it)
	if err != nil {
		return report{}, err
	}
	defer producer.Close()
	ends, err := endOffsets(ctx, kadm.NewClient(producer), it)
	if err != nil {
		return report{}, err
	}
	starts := map[int32]kgo.Offset{}
	for partition, end := range ends {
		starts[partition] = kgo.NewOffset().At(end)
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	plan := newSchedule(it)
	latencies := make([][]time.Duration, it.clients)
	var running sync.WaitGroup
	for number := range it.clients {
		consumer, err := connect(it, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{it.topic: starts}))
		if err != nil {
			return report{}, err
		}
		defer consumer.Close()
		running.Go(func() {
			received, err := receive(ctx, consumer, plan)
			if err != nil {
				fail(err)
			}
			latencies[number] = received
		})
	}
	running.Go(func() { send(ctx, fail, producer, plan, it) })
	pause(ctx, time.Until(plan.due(plan.first)))
	before := usedSoFar(it.pids)
	// The time of a system that falls behind counts until its last record has arrived.
	running.Wait()
	used := usedSoFar(it.pids).since(before)
	if err := context.Cause(ctx); err != nil {
		return report{}, err
	}
	all := slices.Concat(latencies...)
	return newReport(it, int64(len(all)), all, used)
}

// send gives each record its number as the key.
func send(ctx context.Context, fail context.CancelCauseFunc, to *kgo.Client, plan schedule, it load) {
	value := randomValue(it)
	answered := func(_ *kgo.Record, err error) {
		if err != nil {
			fail(err)
		}
	}
	for number := 0; number < plan.last && ctx.Err() == nil; number++ {
		time.Sleep(time.Until(plan.due(number)))
		record := inTurn(it, number, value)
		record.Key = binary.BigEndian.AppendUint64(nil, uint64(number))
		to.Produce(ctx, record, answered)
	}
}

// receive returns the latencies of the measured records, or an error unless each record arrived once.
func receive(ctx context.Context, from *kgo.Client, plan schedule) ([]time.Duration, error) {
	var latencies []time.Duration
	seen := make([]bool, plan.last)
	for missing := plan.last; missing > 0; {
		fetches := from.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return nil, fmt.Errorf("%d records are missing: %w", missing, err)
		}
		now := time.Now()
		for record := range fetches.RecordsAll() {
			if len(record.Key) != 8 || binary.BigEndian.Uint64(record.Key) >= uint64(plan.last) {
				return nil, fmt.Errorf("the key %q was not sent", record.Key)
			}
			number := int(binary.BigEndian.Uint64(record.Key))
			if seen[number] {
				return nil, fmt.Errorf("record %d arrived twice", number)
			}
			seen[number] = true
			missing--
			if number >= plan.first {
				latencies = append(latencies, now.Sub(plan.due(number)))
			}
		}
	}
	return latencies, nil
}
