package main

import (
	"context"
	"crypto/rand"

	"github.com/twmb/franz-go/pkg/kgo"
)

// bufferBytes is the default of Java's buffer.memory.
const bufferBytes = 32 << 20

func randomValue(it load) []byte {
	value := make([]byte, it.size)
	rand.Read(value)
	return value
}

func inTurn(it load, number int, value []byte) *kgo.Record {
	return &kgo.Record{Partition: int32(number % it.partitions), Value: value}
}

func batchingProducer(it load) (*kgo.Client, error) {
	return connect(it, kgo.ProducerLinger(it.linger), kgo.ProducerBatchMaxBytes(int32(it.batchBytes)),
		kgo.MaxBufferedRecords(bufferBytes/it.size))
}

// produce writes to the partitions in turn, as fast as the servers answer.
func produce(ctx context.Context, it load) (report, error) {
	value := randomValue(it)
	return measure(ctx, it, func(ctx context.Context, _ int, counts *window) error {
		client, err := batchingProducer(it)
		if err != nil {
			return err
		}
		defer client.Close()
		answered := func(_ *kgo.Record, err error) {
			if err != nil {
				counts.fail(err)
				return
			}
			counts.add(1)
		}
		counts.ready()
		for number := 0; ctx.Err() == nil; number++ {
			client.Produce(ctx, inTurn(it, number, value), answered)
		}
		return ctx.Err()
	})
}

// waitForEach runs clients that send a record when their previous one is acknowledged.
func waitForEach(ctx context.Context, it load) (report, error) {
	value := randomValue(it)
	return measure(ctx, it, func(ctx context.Context, number int, counts *window) error {
		client, err := connect(it)
		if err != nil {
			return err
		}
		defer client.Close()
		return counts.repeat(func(round int) error {
			return client.ProduceSync(ctx, inTurn(it, number+round, value)).FirstErr()
		})
	})
}
