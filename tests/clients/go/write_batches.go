package main

import (
	"bytes"
	"context"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// writeBatches produces the lines `KEY VALUE` of the standard input, with a fixed number of records in each batch.
func writeBatches(client, address, topic, codec, batchRecords string) error {
	count, countErr := strconv.Atoi(batchRecords)
	input, inputErr := io.ReadAll(os.Stdin)
	if err := errors.Join(countErr, inputErr); err != nil {
		return err
	}
	batches := slices.Collect(slices.Chunk(bytes.Split(input, []byte("\n")), count))
	if client == "sarama" {
		return saramaWriteBatches(address, topic, codec, batches)
	}
	return franzWriteBatches(address, topic, codec, batches)
}

func franzWriteBatches(address, topic, codec string, batches [][][]byte) error {
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	compressor, compressorErr := kgo.DefaultCompressor(codecs[codec])
	client, clientErr := kgo.NewClient(kgo.SeedBrokers(address), kgo.MaxVersions(kversion.V3_9_0()))
	if err := errors.Join(compressorErr, clientErr); err != nil {
		return err
	}
	defer client.Close()
	for _, lines := range batches {
		partitions := []kmsg.ProduceRequestTopicPartition{{Records: franzBatch(lines, compressor)}}
		request := kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: partitions}}}
		response, err := request.RequestWith(context.Background(), client.SeedBrokers()[0])
		if err == nil {
			err = kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// franzBatch calls the compressor of franz-go's producer, because the producer itself may send a partial batch.
func franzBatch(lines [][]byte, compressor kgo.Compressor) []byte {
	count, now := int32(len(lines)), time.Now().UnixMilli()
	batch := kmsg.RecordBatch{Magic: 2, NumRecords: count, LastOffsetDelta: count - 1, FirstTimestamp: now,
		MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1}
	for index, line := range lines {
		record := kmsg.Record{OffsetDelta: int32(index)}
		record.Key, record.Value, _ = bytes.Cut(line, []byte(" "))
		// A length of 0 takes one byte.
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		batch.Records = record.AppendTo(batch.Records)
	}
	if compressor != nil {
		compressed, codec := compressor.Compress(new(bytes.Buffer), batch.Records)
		batch.Records, batch.Attributes = compressed, int16(codec)
	}
	batch.Length = int32(recordsAt - leaderEpochAt + len(batch.Records))
	batch.CRC = int32(crc32.Checksum(batch.AppendTo(nil)[attributesAt:], castagnoli))
	return batch.AppendTo(nil)
}

func saramaWriteBatches(address, topic, codec string, batches [][][]byte) error {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.Flush.Messages, config.Producer.Flush.Frequency = len(batches[0]), time.Minute
	if err := config.Producer.Compression.UnmarshalText([]byte(codec)); err != nil {
		return err
	}
	producer, err := sarama.NewSyncProducer([]string{address}, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	for _, lines := range batches {
		var messages []*sarama.ProducerMessage
		for _, line := range lines {
			key, value, _ := bytes.Cut(line, []byte(" "))
			messages = append(messages, &sarama.ProducerMessage{Topic: topic, Key: sarama.ByteEncoder(key), Value: sarama.ByteEncoder(value)})
		}
		if err := producer.SendMessages(messages); err != nil {
			return err
		}
	}
	return nil
}
