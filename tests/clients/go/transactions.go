package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func transactionTests() []namedTest {
	return []namedTest{
		{"franz_transactions", franzTransactions},
		{"franz_consume_transform_produce", franzConsumeTransformProduce},
		{"sarama_transactions", saramaTransactions},
		{"sarama_consume_transform_produce", saramaConsumeTransformProduce},
	}
}

// committed reads the committed values of a partition, up to the value `last`.
func committed(bootstrap, topic string, partition int32, last string) ([]string, error) {
	var values []string
	err := withFranz(bootstrap, func(ctx context.Context, client *kgo.Client, _ *kadm.Client) error {
		for !slices.Contains(values, last) {
			fetches := client.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return fmt.Errorf("after %d records: %w", len(values), err)
			}
			fetches.EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
		}
		return nil
	}, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().AtStart()}}),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	return values, err
}

func newTopic(bootstrap, purpose string, partitions int32) (string, error) {
	topic := topicName(purpose)
	return topic, withFranz(bootstrap, func(ctx context.Context, _ *kgo.Client, admin *kadm.Client) error {
		_, err := admin.CreateTopic(ctx, partitions, 1, nil, topic)
		return err
	})
}

// franzTransactions aborts every third transaction; others follow without a pause.
func franzTransactions(bootstrap string) error {
	topic, err := newTopic(bootstrap, "transactions", 2)
	if err != nil {
		return err
	}
	var want []string
	err = withFranz(bootstrap, func(ctx context.Context, client *kgo.Client, _ *kadm.Client) error {
		for number := range 31 {
			if err := client.BeginTransaction(); err != nil {
				return err
			}
			value := fmt.Sprint(number)
			for partition := range int32(2) {
				client.Produce(ctx, toFranz(topic, partition, Record{Value: []byte(value), Timestamp: baseTimestampMs}), nil)
			}
			if err := client.Flush(ctx); err != nil {
				return err
			}
			commit := kgo.TransactionEndTry(number%3 != 1)
			if err := client.EndTransaction(ctx, commit); err != nil {
				return fmt.Errorf("transaction %d: %w", number, err)
			}
			if commit {
				want = append(want, value)
			}
		}
		return nil
	}, kgo.TransactionalID(topic))
	if err != nil {
		return err
	}
	for partition := range int32(2) {
		got, err := committed(bootstrap, topic, partition, want[len(want)-1])
		if err != nil {
			return err
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("partition %d: got %v, want %v", partition, got, want)
		}
	}
	return nil
}

// franzConsumeTransformProduce copies records and commits their offsets in transactions, some of which it aborts.
func franzConsumeTransformProduce(bootstrap string) error {
	const count = 500
	source, err := groupTopic(bootstrap, 1, count)
	if err != nil {
		return err
	}
	target, err := newTopic(bootstrap, "copies", 1)
	if err != nil {
		return err
	}
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(bootstrap), kgo.TransactionalID(target), kgo.ConsumerGroup(target),
		kgo.ConsumeTopics(source), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	if err != nil {
		return err
	}
	defer session.Close()
	ctx, cancel := context.WithTimeout(context.Background(), groupTimeout)
	defer cancel()
	copied := 0
	for round := 0; copied < count; round++ {
		fetches := session.PollRecords(ctx, 50)
		if err := fetches.Err(); err != nil {
			return err
		}
		if err := session.Begin(); err != nil {
			return err
		}
		found := 0
		fetches.EachRecord(func(r *kgo.Record) {
			found++
			session.Produce(ctx, &kgo.Record{Topic: target, Value: r.Value}, nil)
		})
		done, err := session.End(ctx, kgo.TransactionEndTry(round%4 != 1))
		if err != nil {
			return fmt.Errorf("round %d: %w", round, err)
		}
		if done {
			copied += found
		}
	}
	got, err := committed(bootstrap, target, 0, fmt.Sprint(count-1))
	if err != nil {
		return err
	}
	for i, value := range got {
		if value != fmt.Sprint(i) {
			return fmt.Errorf("copy %d is %q", i, value)
		}
	}
	if len(got) != count {
		return fmt.Errorf("got %d copies, want %d", len(got), count)
	}
	return nil
}

func saramaTransactions(bootstrap string) error {
	topic, err := newTopic(bootstrap, "sarama", 1)
	if err != nil {
		return err
	}
	config := sarama.NewConfig()
	config.Version = sarama.V3_6_0_0
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Transaction.ID = topic
	config.Producer.Transaction.Timeout = 20 * time.Second
	producer, err := sarama.NewSyncProducer([]string{bootstrap}, config)
	if err != nil {
		return err
	}
	var want []string
	for number := range 10 {
		if err := producer.BeginTxn(); err != nil {
			return errors.Join(err, producer.Close())
		}
		value := fmt.Sprint(number)
		if _, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}); err != nil {
			return errors.Join(err, producer.Close())
		}
		end := producer.CommitTxn
		if number%3 == 1 {
			end = producer.AbortTxn
		} else {
			want = append(want, value)
		}
		if err := end(); err != nil {
			return errors.Join(fmt.Errorf("transaction %d: %w", number, err), producer.Close())
		}
	}
	if err := producer.Close(); err != nil {
		return err
	}
	got, err := committed(bootstrap, topic, 0, want[len(want)-1])
	if err == nil && !slices.Equal(got, want) {
		err = fmt.Errorf("got %v, want %v", got, want)
	}
	return err
}

// saramaCopier copies each record of its claim in a transaction. Every third record is first copied in one that is aborted.
type saramaCopier struct {
	producer sarama.SyncProducer
	target   string
	count    int64
	outcome  chan error
}

func (saramaCopier) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaCopier) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (c saramaCopier) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	member := sarama.NewConsumerGroupMetadataFromSession(session, c.target, nil)
	for message := range claim.Messages() {
		var err error
		if message.Offset%3 == 1 {
			err = c.copy(message, member, c.producer.AbortTxn)
		}
		if err == nil {
			err = c.copy(message, member, c.producer.CommitTxn)
		}
		if err != nil || message.Offset == c.count-1 {
			c.outcome <- err
			break
		}
	}
	return nil
}

func (c saramaCopier) copy(message *sarama.ConsumerMessage, member *sarama.ConsumerGroupMetadata, end func() error) error {
	if err := c.producer.BeginTxn(); err != nil {
		return err
	}
	value := sarama.StringEncoder("copy of " + string(message.Value))
	if _, _, err := c.producer.SendMessage(&sarama.ProducerMessage{Topic: c.target, Value: value}); err != nil {
		return err
	}
	if err := c.producer.AddMessageToTxnWithGroupMetadata(message, member, nil); err != nil {
		return err
	}
	return end()
}

// run consumes in the group named after the target topic, until the last record is copied.
func (c saramaCopier) run(bootstrap, source string) error {
	config := saramaGroupConfig("range")
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	group, err := sarama.NewConsumerGroup([]string{bootstrap}, c.target, config)
	if err != nil {
		return err
	}
	defer group.Close()
	ctx, cancel := context.WithTimeout(context.Background(), groupTimeout)
	defer cancel()
	for ctx.Err() == nil {
		// The coordinator of the group may still be loading.
		err = group.Consume(ctx, []string{source}, c)
		if len(c.outcome) > 0 {
			return <-c.outcome
		}
	}
	return errors.Join(ctx.Err(), err)
}

// saramaConsumeTransformProduce copies records and commits their offsets in transactions, with sarama's newest versions.
func saramaConsumeTransformProduce(bootstrap string) error {
	const count = 10
	source, err := groupTopic(bootstrap, 1, count)
	if err != nil {
		return err
	}
	target, err := newTopic(bootstrap, "copies", 1)
	if err != nil {
		return err
	}
	config := saramaConfig()
	config.Producer.Idempotent = true
	config.Producer.Transaction.ID = target
	producer, err := sarama.NewSyncProducer([]string{bootstrap}, config)
	if err != nil {
		return err
	}
	copier := saramaCopier{producer, target, count, make(chan error, 1)}
	if err := errors.Join(copier.run(bootstrap, source), producer.Close()); err != nil {
		return err
	}
	var want []string
	for number := range count {
		want = append(want, fmt.Sprint("copy of ", number))
	}
	if got, err := committed(bootstrap, target, 0, want[count-1]); err != nil || !slices.Equal(got, want) {
		return errors.Join(err, fmt.Errorf("got %v, want %v", got, want))
	}
	return withFranz(bootstrap, func(ctx context.Context, _ *kgo.Client, admin *kadm.Client) error {
		// The last marker may still be in flight.
		for ; ; time.Sleep(50 * time.Millisecond) {
			offsets, err := admin.FetchOffsets(ctx, target)
			if found, _ := offsets.Lookup(source, 0); err != nil || found.At == count {
				return err
			}
		}
	})
}
