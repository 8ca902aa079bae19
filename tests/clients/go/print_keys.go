package main

// Prints the offsets and keys of partition 0 of some topics. See tests/clients/compacted/test_compacted_readers.py.

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const keysMaxWait = 300 * time.Millisecond

type keyReader func(bootstrap, topic string, fetchBytes int) error

// printKeys returns only if a reader fails.
func printKeys(client, bootstrap, fetchSize string, topics []string) error {
	readers := map[string]keyReader{"franz-go": franzKeys, "sarama": saramaKeys, "kafka-go": kafkaGoKeys}
	fetchBytes, err := strconv.Atoi(fetchSize)
	if err != nil || readers[client] == nil {
		return fmt.Errorf("usage: print-keys franz-go|sarama|kafka-go HOST:PORT FETCH_BYTES TOPIC...")
	}
	failures := make(chan error)
	for _, topic := range topics {
		go func() { failures <- fmt.Errorf("%s: %w", topic, readers[client](bootstrap, topic, fetchBytes)) }()
	}
	return <-failures
}

func printKey(offset int64, key []byte) { fmt.Printf("Offset:%d\t%s\n", offset, key) }

func franzKeys(bootstrap, topic string, fetchBytes int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ConsumeTopics(topic), kgo.FetchMaxWait(keysMaxWait),
		kgo.FetchMaxPartitionBytes(int32(fetchBytes)), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	for err == nil {
		fetches := client.PollFetches(context.Background())
		fetches.EachRecord(func(record *kgo.Record) { printKey(record.Offset, record.Key) })
		err = fetches.Err()
	}
	return err
}

func saramaKeys(bootstrap, topic string, fetchBytes int) error {
	config := sarama.NewConfig()
	config.Consumer.Fetch.Default = int32(fetchBytes)
	config.Consumer.MaxWaitTime = keysMaxWait
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.Return.Errors = true
	consumer, err := sarama.NewConsumer([]string{bootstrap}, config)
	if err != nil {
		return err
	}
	partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	if err != nil {
		return err
	}
	for {
		select {
		case message := <-partition.Messages():
			printKey(message.Offset, message.Key)
		case err := <-partition.Errors():
			return err
		}
	}
}

func kafkaGoKeys(bootstrap, topic string, fetchBytes int) error {
	reader := kafkago.NewReader(kafkago.ReaderConfig{
		Brokers: []string{bootstrap}, Topic: topic, MaxBytes: fetchBytes, MaxWait: keysMaxWait,
	})
	for {
		message, err := reader.ReadMessage(context.Background())
		if err != nil {
			return err
		}
		// kafka-go returns transaction markers as records, with any broker. Their keys start with a version of 0.
		if message.Key[0] != 0 {
			printKey(message.Offset, message.Key)
		}
	}
}
