package main

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func connect(it load, options ...kgo.Opt) (*kgo.Client, error) {
	common := []kgo.Opt{
		kgo.SeedBrokers(it.servers...),
		kgo.DefaultProduceTopic(it.topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(0),
		kgo.DisableClientMetrics(),
	}
	return kgo.NewClient(append(common, options...)...)
}

// createTopic returns when the leader of each partition answers.
func createTopic(ctx context.Context, it load) error {
	client, err := connect(it)
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		err := tryTopic(ctx, kadm.NewClient(client), it)
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func tryTopic(ctx context.Context, admin *kadm.Client, it load) error {
	_, err := admin.CreateTopic(ctx, int32(it.partitions), int16(it.replicas), nil, it.topic)
	if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return err
	}
	_, err = endOffsets(ctx, admin, it)
	return err
}

// endOffsets returns the end of each partition.
func endOffsets(ctx context.Context, admin *kadm.Client, it load) (map[int32]int64, error) {
	listed, err := admin.ListEndOffsets(ctx, it.topic)
	if err := errors.Join(err, listed.Error()); err != nil {
		return nil, err
	}
	if len(listed[it.topic]) < it.partitions {
		return nil, errors.New("some partitions have no leader")
	}
	ends := map[int32]int64{}
	for partition, end := range listed[it.topic] {
		ends[partition] = end.Offset
	}
	return ends, nil
}

func deleteTopic(ctx context.Context, it load) error {
	client, err := connect(it)
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = kadm.NewClient(client).DeleteTopic(ctx, it.topic)
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		return nil
	}
	return err
}
