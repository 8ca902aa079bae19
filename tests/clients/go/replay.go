package main

// Replays recorded batches, and reads them back without decompressing them. So the load generator uses little CPU,
// while the broker receives the bytes that a real client wrote.

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The positions of the fields in a batch header.
const (
	lengthAt, leaderEpochAt, crcAt, attributesAt, lastOffsetDeltaAt = 8, 12, 17, 21, 23
	baseTimestampAt, maxTimestampAt, producerAt, producerEpochAt    = 27, 35, 43, 51
	sequenceAt, recordCountAt, recordsAt                            = 53, 57, 61
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	bigEndian  = binary.BigEndian
)

// replayOptions holds the flags of the actions in this file.
type replayOptions struct {
	file, config                            string
	batches, perRequest, readers, fetchSize int
	fromStart                               bool
	ahead                                   time.Duration
}

func (o *replayOptions) register(flags *flag.FlagSet) {
	flags.StringVar(&o.config, "config", "", "configure: NAME=VALUE")
	flags.StringVar(&o.file, "file", "", "replay: a segment whose batches all have the same number of records")
	flags.IntVar(&o.batches, "batches", 0, "replay: batches that each client writes to each partition")
	flags.IntVar(&o.perRequest, "per-request", 10, "replay: partitions in each Produce request")
	flags.IntVar(&o.readers, "readers", 0, "replay: consumers, each of which reads all partitions")
	flags.IntVar(&o.fetchSize, "fetch-bytes", 1<<20, "replay: max.partition.fetch.bytes")
	flags.BoolVar(&o.fromStart, "from-start", false, "replay: also read earlier records, and count the records read")
	flags.DurationVar(&o.ahead, "ahead", 0, "replay: add this to the timestamps")
}

func (l *load) configure(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	name, value, _ := strings.Cut(l.config, "=")
	responses, err := admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: name, Value: &value}}, l.topic)
	for _, response := range responses {
		err = errors.Join(err, response.Err)
	}
	return loadResult{}, err
}

// splitBatches ignores an incomplete batch at the end.
func splitBatches(data []byte) (batches [][]byte) {
	for len(data) >= recordsAt {
		size := leaderEpochAt + int(bigEndian.Uint32(data[lengthAt:]))
		if size < recordsAt || size > len(data) {
			break
		}
		batches, data = append(batches, data[:size]), data[size:]
	}
	return batches
}

func recordCount(batch []byte) int64 { return int64(bigEndian.Uint32(batch[recordCountAt:])) }

// replayer holds the state that the producers and consumers of one replay share.
type replayer struct {
	*load
	recorded [][]byte
	topicID  [16]byte
	ends     map[int32]kadm.ListedOffset
	// The records that each partition gets.
	added int64
	read  atomic.Int64
}

// replay fails unless each consumer reads all records, and the end offsets advance by their number.
func (l *load) replay(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	r := replayer{load: l}
	if l.batches > 0 {
		data, err := os.ReadFile(l.file)
		if r.recorded = splitBatches(data); len(r.recorded) == 0 {
			return loadResult{}, errors.Join(err, errors.New("-file has no batches"))
		}
		r.added = int64(l.batches*l.clients) * recordCount(r.recorded[0])
	}
	topics, topicsErr := admin.ListTopics(ctx, l.topic)
	ends, endsErr := admin.ListEndOffsets(ctx, l.topic)
	if err := errors.Join(topicsErr, topics.Error(), endsErr, ends.Error()); err != nil {
		return loadResult{}, err
	}
	r.topicID, r.ends = topics[l.topic].ID, ends[l.topic]
	led, before := map[int32][]int32{}, int64(0)
	for _, partition := range topics[l.topic].Partitions.Sorted() {
		led[partition.Leader] = append(led[partition.Leader], partition.Partition)
		before += r.ends[partition.Partition].Offset
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var group sync.WaitGroup
	began := time.Now()
	for index := range l.readers + l.clients {
		client, err := l.connect()
		if err != nil {
			return loadResult{}, err
		}
		defer client.Close()
		for leader, partitions := range led {
			group.Go(func() {
				var err error
				if broker := client.Broker(int(leader)); index < l.readers {
					err = r.fetchFrom(ctx, broker, partitions)
				} else if l.batches > 0 {
					err = r.produceTo(ctx, client, broker, partitions, index)
				}
				if err != nil {
					fail(err)
				}
			})
		}
	}
	group.Wait()
	if err := context.Cause(ctx); err != nil {
		return loadResult{}, err
	}
	result := loadResult{Records: r.added * int64(len(r.ends)), Seconds: time.Since(began).Seconds()}
	after, err := l.stored(ctx, admin)
	if err == nil && after-before != result.Records {
		err = fmt.Errorf("%d records were acknowledged, but the end offsets advanced by %d", result.Records, after-before)
	}
	if l.fromStart {
		result.Records = r.read.Load()
	} else if r.read.Load() != result.Records*int64(l.readers) {
		err = fmt.Errorf("%d consumers read %d records in all, want %d each", l.readers, r.read.Load(), result.Records)
	}
	return result, err
}

// produceTo writes as an idempotent producer with acks=all and one request in flight.
func (r *replayer) produceTo(ctx context.Context, client *kgo.Client, broker *kgo.Broker, partitions []int32, index int) error {
	producer, epoch, err := client.ProducerID(ctx)
	if err != nil {
		return err
	}
	buffers := make([][]byte, r.perRequest)
	for round := range r.batches {
		for some := range slices.Chunk(partitions, r.perRequest) {
			topic := kmsg.ProduceRequestTopic{Topic: r.topic, TopicID: r.topicID}
			now := uint64(time.Now().Add(r.ahead).UnixMilli())
			for at, partition := range some {
				// Partitions and producers begin at different batches, or the CPU would learn their branches.
				batch := append(buffers[at][:0], r.recorded[(round+37*int(partition)+251*index)%len(r.recorded)]...)
				span := bigEndian.Uint64(batch[maxTimestampAt:]) - bigEndian.Uint64(batch[baseTimestampAt:])
				bigEndian.PutUint64(batch, 0)
				bigEndian.PutUint64(batch[baseTimestampAt:], now-span)
				bigEndian.PutUint64(batch[maxTimestampAt:], now)
				bigEndian.PutUint64(batch[producerAt:], uint64(producer))
				bigEndian.PutUint16(batch[producerEpochAt:], uint16(epoch))
				bigEndian.PutUint32(batch[sequenceAt:], uint32(int64(round)*recordCount(batch)))
				bigEndian.PutUint32(batch[crcAt:], crc32.Checksum(batch[attributesAt:], castagnoli))
				buffers[at] = batch
				topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: partition, Records: batch})
			}
			request := kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{topic}}
			response, err := request.RequestWith(ctx, broker)
			if err != nil {
				return err
			}
			for _, partition := range response.Topics[0].Partitions {
				if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
					return fmt.Errorf("produce to partition %d: %w", partition.Partition, err)
				}
			}
		}
	}
	return nil
}

// fetchFrom reads in a fetch session, with the Java consumer's limits. It checks the order and the CRC of each batch.
func (r *replayer) fetchFrom(ctx context.Context, broker *kgo.Broker, partitions []int32) error {
	next := map[int32]int64{}
	if !r.fromStart {
		for _, partition := range partitions {
			next[partition] = r.ends[partition].Offset
		}
	}
	isBehind := func(partition int32) bool { return next[partition] < r.ends[partition].Offset+r.added }
	request := kmsg.NewPtrFetchRequest()
	request.MaxWaitMillis, request.MinBytes, request.MaxBytes, request.SessionEpoch = 500, 1, 50<<20, 0
	for moved := partitions; slices.ContainsFunc(partitions, isBehind); request.SessionEpoch++ {
		topic := kmsg.FetchRequestTopic{Topic: r.topic, TopicID: r.topicID}
		for _, partition := range moved {
			wanted := kmsg.NewFetchRequestTopicPartition()
			wanted.Partition, wanted.FetchOffset, wanted.PartitionMaxBytes = partition, next[partition], int32(r.fetchSize)
			topic.Partitions = append(topic.Partitions, wanted)
		}
		request.Topics, moved = []kmsg.FetchRequestTopic{topic}, nil
		response, err := request.RequestWith(ctx, broker)
		if err == nil {
			err = kerr.ErrorForCode(response.ErrorCode)
		}
		if err != nil {
			return err
		}
		request.SessionID = response.SessionID
		for _, topic := range response.Topics {
			for _, data := range topic.Partitions {
				if err := kerr.ErrorForCode(data.ErrorCode); err != nil {
					return fmt.Errorf("fetch from partition %d: %w", data.Partition, err)
				}
				for _, batch := range splitBatches(data.RecordBatches) {
					offset := int64(bigEndian.Uint64(batch))
					if offset < next[data.Partition] || bigEndian.Uint32(batch[crcAt:]) != crc32.Checksum(batch[attributesAt:], castagnoli) {
						return fmt.Errorf("partition %d: the batch at offset %d is repeated or corrupt", data.Partition, offset)
					}
					next[data.Partition] = offset + int64(bigEndian.Uint32(batch[lastOffsetDeltaAt:])) + 1
					r.read.Add(recordCount(batch))
				}
				if len(data.RecordBatches) > 0 {
					moved = append(moved, data.Partition)
				}
			}
		}
	}
	// This epoch closes the session.
	request.SessionEpoch, request.Topics = -1, nil
	_, err := request.RequestWith(ctx, broker)
	return err
}
