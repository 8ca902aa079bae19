package main

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// runLoad is the client of chronik-bench's franz-go case: it produces or consumes records and prints the elapsed seconds.
// Arguments: produce or consume, HOST:PORT, topic, record size in bytes, count. If KAFKA_CA is set, it uses TLS and
// authenticates as KAFKA_USER. It keeps franz-go's defaults except for compression, which would only load the client.
func runLoad(arguments []string) error {
	direction, address, topic := arguments[0], arguments[1], arguments[2]
	recordBytes, err := strconv.Atoi(arguments[3])
	if err != nil {
		return err
	}
	count, err := strconv.Atoi(arguments[4])
	if err != nil {
		return err
	}
	encryption, err := tlsOfEnvironment()
	if err != nil {
		return err
	}
	options := []kgo.Opt{kgo.SeedBrokers(address), kgo.DefaultProduceTopic(topic), kgo.ProducerBatchCompression(kgo.NoCompression())}
	if encryption != nil {
		login := scram.Auth{User: os.Getenv("KAFKA_USER"), Pass: os.Getenv("KAFKA_PASSWORD")}
		options = append(options, kgo.DialTLSConfig(encryption), kgo.SASL(login.AsSha256Mechanism()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	began := time.Now()
	if direction == "produce" {
		err = produceLoad(ctx, client, recordBytes, count)
	} else {
		client.AddConsumeTopics(topic)
		err = consumeLoad(ctx, client, count)
	}
	fmt.Println(time.Since(began).Seconds())
	return err
}

func produceLoad(ctx context.Context, client *kgo.Client, recordBytes, count int) error {
	value := make([]byte, recordBytes)
	rand.New(rand.NewSource(1)).Read(value)
	var failure atomic.Pointer[error]
	onDelivery := func(_ *kgo.Record, err error) {
		if err != nil {
			kept := err
			failure.Store(&kept)
		}
	}
	for range count {
		client.Produce(context.Background(), &kgo.Record{Value: value}, onDelivery)
	}
	if err := client.Flush(ctx); err != nil || failure.Load() == nil {
		return err
	}
	return *failure.Load()
}

func consumeLoad(ctx context.Context, client *kgo.Client, count int) error {
	for count > 0 {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		count -= fetches.NumRecords()
	}
	return nil
}
