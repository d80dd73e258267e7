package main

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const topic = "bench"

// readyTimeout is the longest time for the cluster to start and to create the partitions.
const readyTimeout = 3 * time.Minute

// createTopic returns when the leader of each partition answers.
func createTopic(it load) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(it.servers...))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	for {
		err := tryTopic(ctx, kadm.NewClient(client), it)
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func tryTopic(ctx context.Context, admin *kadm.Client, it load) error {
	_, err := admin.CreateTopic(ctx, int32(it.partitions), int16(it.replicas), nil, topic)
	if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return err
	}
	ends, err := admin.ListEndOffsets(ctx, topic)
	if err == nil && len(ends[topic]) < it.partitions {
		return errors.New("some partitions have no leader")
	}
	return errors.Join(err, ends.Error())
}
