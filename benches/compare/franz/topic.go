package main

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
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

// createTopic returns when the leader of each partition answers, and every server knows the topic.
func createTopic(ctx context.Context, it load) error {
	client, err := connect(it)
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		err := tryTopic(ctx, kadm.NewClient(client), it)
		if err == nil {
			err = askAllServers(ctx, client, it)
		}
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

// askAllServers fails if a server has not learned of the topic yet. The next client may ask any of them.
func askAllServers(ctx context.Context, client *kgo.Client, it load) error {
	ids := map[[16]byte]bool{}
	for _, server := range client.SeedBrokers() {
		request := kmsg.NewPtrMetadataRequest()
		request.Topics = []kmsg.MetadataRequestTopic{{Topic: &it.topic}}
		response, err := request.RequestWith(ctx, server)
		if err != nil {
			return err
		}
		for _, topic := range response.Topics {
			if err := kerr.ErrorForCode(topic.ErrorCode); err != nil {
				return err
			}
			ids[topic.TopicID] = true
		}
	}
	if len(ids) > 1 {
		return errors.New("a server still has an earlier topic of this name")
	}
	return nil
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
