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
	if err != nil {
		log.Fatal(err)
	}
	admin, client, topic := pb.NewAdminServiceClient(conn), pb.NewLogServiceClient(conn), os.Args[2]
	fetch := func(partition int, position *pb.FetchPosition) *pb.FetchResponse {
		request := &pb.FetchRequest{Topic: topic, Partition: uint32(partition), Position: position, MaxBytes: 65_536}
		return retry(client.Fetch, request)
	}
	var ends []uint64
	for partition := range retry(admin.DescribeTopic, &pb.DescribeTopicRequest{Name: topic}).Topic.Partitions {
		ends = append(ends, fetch(partition, &pb.FetchPosition{Position: &pb.FetchPosition_Last{}}).HighWatermark)
	}
	for partition, end := range ends {
		position := &pb.FetchPosition{Position: &pb.FetchPosition_First{First: true}}
		for next := uint64(0); next < end; {
			response := fetch(partition, position)
			for _, record := range response.GetRecords().GetRecords() {
				if record.Offset < end {
					fmt.Printf("%s %s\n", record.Key, record.Value)
				}
			}
			next = response.NextOffset
			position.Position = &pb.FetchPosition_Offset{Offset: next}
		}
	}
}

func retry[In, Out any](call func(context.Context, In, ...grpc.CallOption) (Out, error), request In) Out {
	for {
		response, err := call(context.Background(), request)
		if err == nil {
			return response
		}
		if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
			log.Fatal(err)
		}
		log.Print(err)
		time.Sleep(time.Second)
	}
}
