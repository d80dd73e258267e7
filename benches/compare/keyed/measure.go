package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// patience is how long the last records may take.
const patience = time.Minute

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

func measure(it load) (report, error) {
	producer, err := kgo.NewClient(kgo.SeedBrokers(it.servers...), kgo.DefaultProduceTopic(topic),
		kgo.ProducerLinger(it.linger), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedRecords(100_000))
	if err != nil {
		return report{}, err
	}
	defer producer.Close()
	consumer, err := kgo.NewClient(kgo.SeedBrokers(it.servers...), kgo.ConsumeTopics(topic))
	if err != nil {
		return report{}, err
	}
	defer consumer.Close()
	plan := newSchedule(it)
	timed, stop := context.WithDeadline(context.Background(), plan.due(plan.last).Add(patience))
	defer stop()
	ctx, fail := context.WithCancelCause(timed)
	defer fail(nil)
	used := meter(plan, it.pids)
	go send(ctx, fail, producer, plan, it.size)
	latencies, failure := receive(ctx, consumer, plan)
	if len(latencies) == 0 {
		return report{}, fmt.Errorf("no measured record has arrived: %w", failure)
	}
	return newReport(it, latencies, <-used, failure), nil
}

// send gives each record its number as the key, which spreads the records over all partitions.
func send(ctx context.Context, fail context.CancelCauseFunc, to *kgo.Client, plan schedule, size int) {
	value := make([]byte, size)
	rand.Read(value)
	answered := func(_ *kgo.Record, err error) {
		if err != nil {
			fail(err)
		}
	}
	for number := 0; number < plan.last && ctx.Err() == nil; number++ {
		time.Sleep(time.Until(plan.due(number)))
		key := binary.BigEndian.AppendUint64(nil, uint64(number))
		to.Produce(ctx, &kgo.Record{Key: key, Value: value}, answered)
	}
}

// receive returns the latencies of the measured records, and an error unless each record arrived once.
func receive(ctx context.Context, from *kgo.Client, plan schedule) ([]time.Duration, error) {
	var latencies []time.Duration
	seen := make([]bool, plan.last)
	for missing := plan.last; missing > 0; {
		fetches := from.PollFetches(ctx)
		if ctx.Err() != nil {
			return latencies, fmt.Errorf("%d records are missing: %w", missing, context.Cause(ctx))
		}
		if err := fetches.Err(); err != nil {
			return latencies, err
		}
		now := time.Now()
		for record := range fetches.RecordsAll() {
			if len(record.Key) != 8 || binary.BigEndian.Uint64(record.Key) >= uint64(plan.last) {
				return latencies, fmt.Errorf("the key %q was not sent", record.Key)
			}
			number := int(binary.BigEndian.Uint64(record.Key))
			if seen[number] {
				return latencies, fmt.Errorf("record %d arrived twice", number)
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
