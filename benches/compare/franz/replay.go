package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// replay fills the topic, and then reads all of it again and again, each time with a new consumer.
func replay(ctx context.Context, it load) (report, error) {
	each := it.preloadMB * 1_000_000 / it.size / it.partitions
	if each == 0 {
		return report{}, errors.New("--preload-mb is too small for a record in each partition")
	}
	if err := preload(ctx, it, int64(each)); err != nil {
		return report{}, fmt.Errorf("could not fill the topic: %w", err)
	}
	return measure(ctx, it, func(ctx context.Context, _ int, counts *window) error {
		for pass := 0; ; pass++ {
			if err := readAll(ctx, it, each*it.partitions, counts); err != nil {
				return err
			}
			// The first pass fills the page cache.
			if pass == 0 {
				counts.ready()
			}
		}
	})
}

// preload gives each partition a producer, so that the server cannot join their batches.
func preload(ctx context.Context, it load, each int64) error {
	client, err := connect(it)
	if err != nil {
		return err
	}
	defer client.Close()
	ends, err := endOffsets(ctx, kadm.NewClient(client), it)
	if err != nil {
		return err
	}
	failures := make([]error, it.partitions)
	var running sync.WaitGroup
	for partition := range it.partitions {
		running.Go(func() { failures[partition] = fill(ctx, it, partition, each-ends[int32(partition)]) })
	}
	running.Wait()
	return errors.Join(failures...)
}

func fill(ctx context.Context, it load, partition int, missing int64) error {
	together := int64(max(1, it.batchBytes/it.size*4))
	client, err := connect(it, kgo.ProducerBatchMaxBytes(int32(max(it.batchBytes, it.size+512))))
	if err != nil {
		return err
	}
	defer client.Close()
	value := randomValue(it)
	for ; missing > 0; missing -= together {
		records := make([]*kgo.Record, min(missing, together))
		for at := range records {
			records[at] = inTurn(it, partition, value)
		}
		if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
			return err
		}
	}
	return nil
}

func readAll(ctx context.Context, it load, missing int, counts *window) error {
	client, err := connect(it, kgo.ConsumeTopics(it.topic))
	if err != nil {
		return err
	}
	defer client.Close()
	for missing > 0 {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		missing -= fetches.NumRecords()
		counts.add(fetches.NumRecords())
	}
	if missing < 0 {
		return fmt.Errorf("%d records too many have arrived", -missing)
	}
	return nil
}
