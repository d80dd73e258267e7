package clients

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// With its defaults, franz-go puts the batches of all partitions of a node into one request.
func TestBursts(t *testing.T) {
	const bursts, perBurst = 20, 6000
	client, err := kgo.NewClient(kgo.SeedBrokers(StartCluster(t, 1)...))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	// The producer retries a request that it has sent without any limit.
	defer time.AfterFunc(3*time.Minute, client.Close).Stop()
	ctx, admin := context.Background(), kadm.NewClient(client)
	if _, err := admin.CreateTopic(ctx, 48, -1, nil, "bursts"); err != nil {
		t.Fatal(err)
	}
	for range bursts {
		burst := make([]*kgo.Record, perBurst)
		for index := range burst {
			random := make([]byte, 10_000)
			rand.Read(random)
			burst[index] = &kgo.Record{Topic: "bursts", Key: random[:8], Value: random}
		}
		started := time.Now()
		if err := client.ProduceSync(ctx, burst...).FirstErr(); err != nil {
			t.Fatal(err)
		}
		t.Log(time.Since(started))
	}
	ends, err := admin.ListEndOffsets(ctx, "bursts")
	var stored int64
	ends.Each(func(end kadm.ListedOffset) { stored += end.Offset })
	if err != nil || stored != bursts*perBurst {
		t.Fatal(stored, err)
	}
}
