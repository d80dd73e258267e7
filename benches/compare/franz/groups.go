package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ownName is new in each run, so that no client waits for the member or the transaction of an earlier one.
func ownName(client int) string {
	return fmt.Sprintf("bench-%d-%d", os.Getpid(), client)
}

// transactions runs clients that commit one record to each of three partitions, again and again.
func transactions(ctx context.Context, it load) (report, error) {
	value := randomValue(it)
	return measure(ctx, it, func(ctx context.Context, number int, counts *window) error {
		// Kafka answers before it has stored the markers, and refuses the next transaction until then.
		client, err := connect(it, kgo.TransactionalID(ownName(number)), kgo.ConcurrentTransactionsBackoff(2*time.Millisecond))
		if err != nil {
			return err
		}
		defer client.Close()
		return counts.repeat(func(round int) error {
			if err := client.BeginTransaction(); err != nil {
				return err
			}
			first := number + round
			sent := client.ProduceSync(ctx, inTurn(it, first, value), inTurn(it, first+1, value), inTurn(it, first+2, value))
			if err := sent.FirstErr(); err != nil {
				return err
			}
			return client.EndTransaction(ctx, kgo.TryCommit)
		})
	})
}

// commits runs groups of one member, which commits the offsets of all partitions again and again.
func commits(ctx context.Context, it load) (report, error) {
	return measure(ctx, it, func(ctx context.Context, number int, counts *window) error {
		assigned := make(chan struct{}, 1)
		client, err := connect(it, kgo.ConsumerGroup(ownName(number)), kgo.ConsumeTopics(it.topic), kgo.DisableAutoCommit(),
			kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) {
				select {
				case assigned <- struct{}{}:
				default:
				}
			}))
		if err != nil {
			return err
		}
		defer client.Close()
		select {
		case <-assigned:
		case <-ctx.Done():
			return ctx.Err()
		}
		return counts.repeat(func(round int) error { return commit(ctx, client, it, int64(round)) })
	})
}

func commit(ctx context.Context, client *kgo.Client, it load, offset int64) (failure error) {
	offsets := map[int32]kgo.EpochOffset{}
	for partition := range int32(it.partitions) {
		offsets[partition] = kgo.EpochOffset{Epoch: -1, Offset: offset}
	}
	answered := func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
		failure = err
		if err != nil {
			return
		}
		for _, topic := range response.Topics {
			for _, partition := range topic.Partitions {
				failure = errors.Join(failure, kerr.ErrorForCode(partition.ErrorCode))
			}
		}
	}
	client.CommitOffsetsSync(ctx, map[string]map[int32]kgo.EpochOffset{it.topic: offsets}, answered)
	return errors.Join(failure, ctx.Err())
}
