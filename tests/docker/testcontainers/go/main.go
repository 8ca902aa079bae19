// Starts an image with Testcontainers for Go, and prints a record after producing and consuming it.
//
// Usage: round-trip IMAGE random-id|cluster-id
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/modules/kafka"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	if err := roundTrip(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func roundTrip(image, mode string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	var options []testcontainers.ContainerCustomizer
	if mode == "cluster-id" {
		// The module's own example uses this id, which is not a UUID.
		options = append(options, kafka.WithClusterID("test-cluster"))
	}
	container, err := kafka.Run(ctx, image, options...)
	defer testcontainers.TerminateContainer(container, testcontainers.StopTimeout(0))
	if err != nil {
		return err
	}
	brokers, err := container.Brokers(ctx)
	if err != nil {
		return err
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.AllowAutoTopicCreation(),
		kgo.ConsumerGroup("readers"), kgo.ConsumeTopics("greetings"))
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.ProduceSync(ctx, &kgo.Record{Topic: "greetings", Value: []byte("hello")}).FirstErr(); err != nil {
		return err
	}
	fetches := client.PollFetches(ctx)
	fetches.EachRecord(func(record *kgo.Record) { fmt.Println("consumed", string(record.Value)) })
	return fetches.Err()
}
