package main

import (
	"context"
	pb "example/generated/duramen/v1"
	"flag"
	"fmt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"log"
	"time"
)

func main() {
	from, to := flag.Uint64("from", 0, "the first offset"), flag.Uint64("to", 100, "the offset after the last")
	flag.Parse()
	conn, err := grpc.NewClient(flag.Arg(0), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	for next := *from; next < *to; {
		request := &pb.FetchRequest{Topic: flag.Arg(1), Partition: 0, MaxBytes: 65_536, MaxWaitMs: 10_000}
		request.Position = &pb.FetchPosition{Position: &pb.FetchPosition_Offset{Offset: next}}
		response, err := pb.NewLogServiceClient(conn).Fetch(context.Background(), request)
		if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
			log.Print(err)
			time.Sleep(time.Second)
		} else if err != nil {
			log.Fatal(err)
		}
		for _, record := range response.GetRecords().GetRecords() {
			if record.Offset < *to {
				fmt.Printf("%s %s\n", record.Key, record.Value)
			}
		}
		next = max(next, response.GetNextOffset())
	}
}
