package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	pb "example/generated/duramen/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

func main() {
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	for err == nil || status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded {
		if err = work(context.Background(), pb.NewQueueServiceClient(conn), os.Args[2]); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
	log.Fatal("stopped: ", err)
}

func work(ctx context.Context, client pb.QueueServiceClient, queue string) error {
	response, err := client.Receive(ctx, &pb.ReceiveRequest{Queue: queue, MaxMessages: 100, MaxWaitMs: 10_000})
	if err != nil || len(response.Messages) == 0 {
		return err
	}
	ctx, stopRenewing := context.WithCancel(ctx)
	defer stopRenewing()
	settleAll := func(outcome pb.Outcome) (*pb.SettleResponse, error) {
		request := &pb.SettleRequest{Queue: queue}
		for _, message := range response.Messages {
			settlement := &pb.Settlement{Receipt: message.Receipt, Outcome: outcome}
			request.Settlements = append(request.Settlements, settlement)
		}
		return client.Settle(ctx, request)
	}
	go every(ctx, time.Duration(response.LeaseMs)*time.Millisecond/3, func() {
		if _, err := settleAll(pb.Outcome_OUTCOME_EXTEND); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
	})
	for _, message := range response.Messages {
		fmt.Printf("%s %s\n", message.Record.Key, message.Record.Value) // Your handler goes here.
	}
	settled, err := settleAll(pb.Outcome_OUTCOME_DONE)
	for i, result := range settled.GetResults() {
		if result != pb.SettleResult_SETTLE_RESULT_ACCEPTED {
			log.Printf("offset %d: %s", response.Messages[i].Record.Offset, result)
		}
	}
	return err
}

func every(ctx context.Context, interval time.Duration, action func()) {
	for ticks := time.Tick(interval); ctx.Err() == nil; {
		select {
		case <-ticks:
			action()
		case <-ctx.Done():
		}
	}
}
