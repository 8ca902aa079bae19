package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// transactionalProducer returns a producer that has found its coordinator and committed one transaction.
func (l *load) transactionalProducer(ctx context.Context, index int) (*kgo.Client, error) {
	options := []kgo.Opt{
		kgo.TransactionalID(fmt.Sprintf("load-v%d-%d", l.transactionVersion, index)),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	if l.transactionVersion == 1 {
		// Without EndTxn v5, franz-go adds partitions explicitly and keeps its epoch.
		versions := kversion.Stable()
		versions.SetMaxKeyVersion(kmsg.EndTxn.Int16(), 3)
		options = append(options, kgo.MaxVersions(versions))
	}
	producer, err := l.connect(options...)
	if err != nil {
		return nil, err
	}
	if _, err := l.commitOne(ctx, producer); err != nil {
		producer.Close()
		return nil, err
	}
	return producer, nil
}

// commitOne commits a record in each partition, and returns the time at which the commit began.
func (l *load) commitOne(ctx context.Context, producer *kgo.Client) (time.Time, error) {
	if err := producer.BeginTransaction(); err != nil {
		return time.Time{}, err
	}
	if err := producer.ProduceSync(ctx, l.recordPerPartition()...).FirstErr(); err != nil {
		return time.Time{}, err
	}
	return time.Now(), producer.EndTransaction(ctx, kgo.TryCommit)
}

// readCommitted fails unless a consumer receives exactly this many records.
func readCommitted(ctx context.Context, consumer *kgo.Client, count int64) error {
	for count > 0 {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		count -= int64(fetches.NumRecords())
	}
	if count < 0 {
		return fmt.Errorf("read %d more records than were committed; use a new topic", -count)
	}
	return nil
}

func (l *load) committedConsumer() (*kgo.Client, error) {
	return l.connect(kgo.ConsumeTopics(l.topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
}

// transact commits transactions back to back on each client, and then reads their records. It needs a new topic.
func (l *load) transact(ctx context.Context, _ *kadm.Client) (loadResult, error) {
	var producers []*kgo.Client
	for index := range l.clients {
		producer, err := l.transactionalProducer(ctx, index)
		if err != nil {
			return loadResult{}, err
		}
		defer producer.Close()
		producers = append(producers, producer)
	}
	var group sync.WaitGroup
	var records atomic.Int64
	failures, began := make([]error, l.clients), time.Now()
	for index, producer := range producers {
		group.Go(func() {
			for isOver := false; !isOver && failures[index] == nil; isOver = time.Since(began).Seconds() > l.seconds {
				_, failures[index] = l.commitOne(ctx, producer)
				records.Add(int64(l.partitions))
			}
		})
	}
	group.Wait()
	result := loadResult{Records: records.Load(), Seconds: time.Since(began).Seconds()}
	if err := errors.Join(failures...); err != nil {
		return result, err
	}
	consumer, err := l.committedConsumer()
	if err != nil {
		return result, err
	}
	defer consumer.Close()
	// The topic's creation and each producer's first transaction have also written to each partition.
	return result, readCommitted(ctx, consumer, result.Records+int64((1+l.clients)*l.partitions))
}

// commitLatency measures the time from a commit until a read_committed consumer has its records. It needs a new topic.
func (l *load) commitLatency(ctx context.Context, _ *kadm.Client) (loadResult, error) {
	producer, err := l.transactionalProducer(ctx, 0)
	if err != nil {
		return loadResult{}, err
	}
	defer producer.Close()
	consumer, err := l.committedConsumer()
	if err != nil {
		return loadResult{}, err
	}
	defer consumer.Close()
	if err := readCommitted(ctx, consumer, int64(2*l.partitions)); err != nil {
		return loadResult{}, err
	}
	var milliseconds []float64
	began := time.Now()
	for len(milliseconds) == 0 || time.Since(began).Seconds() < l.seconds {
		committedAt, err := l.commitOne(ctx, producer)
		if err == nil {
			err = readCommitted(ctx, consumer, int64(l.partitions))
		}
		if err != nil {
			return loadResult{}, err
		}
		milliseconds = append(milliseconds, time.Since(committedAt).Seconds()*1000)
	}
	return latencyResult(milliseconds, began), nil
}

// transactionLatency measures the time from the beginning of a transaction until its commit is acknowledged.
func (l *load) transactionLatency(ctx context.Context, _ *kadm.Client) (loadResult, error) {
	producer, err := l.transactionalProducer(ctx, 0)
	if err != nil {
		return loadResult{}, err
	}
	defer producer.Close()
	var milliseconds []float64
	began := time.Now()
	for len(milliseconds) == 0 || time.Since(began).Seconds() < l.seconds {
		time.Sleep(l.pause)
		begunAt := time.Now()
		if _, err := l.commitOne(ctx, producer); err != nil {
			return loadResult{}, err
		}
		milliseconds = append(milliseconds, time.Since(begunAt).Seconds()*1000)
	}
	return latencyResult(milliseconds, began), nil
}
