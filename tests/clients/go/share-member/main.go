// A member of a share group that uses franz-go. tests/groups/share/share_load.py describes its arguments and its output.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func emit(name string, items any) {
	line, err := json.Marshal([]any{name, time.Now().UnixMilli(), items})
	if err != nil {
		panic(err)
	}
	fmt.Println(string(line))
}

// outcomes collects the results of acknowledgements. The client may send those of one poll in several requests.
type outcomes struct {
	lock      sync.Mutex
	hasFailed map[int32]bool
}

func (o *outcomes) add(_ *kgo.Client, results kgo.ShareAckResults) {
	o.lock.Lock()
	defer o.lock.Unlock()
	for _, result := range results {
		o.hasFailed[result.Partition] = o.hasFailed[result.Partition] || result.Err != nil
		if result.Err != nil {
			fmt.Fprintln(os.Stderr, result.Err)
		}
	}
}

// takeConfirmed returns the partitions that had only successful results since the previous call.
func (o *outcomes) takeConfirmed() []int32 {
	o.lock.Lock()
	defer o.lock.Unlock()
	confirmed := []int32{}
	for partition, hasFailed := range o.hasFailed {
		if !hasFailed {
			confirmed = append(confirmed, partition)
		}
	}
	clear(o.hasFailed)
	return confirmed
}

func statusOf(record *kgo.Record, acceptsAll bool) kgo.AckStatus {
	switch {
	case !acceptsAll && record.Offset%20 == 13:
		return kgo.AckReject
	case !acceptsAll && record.Offset%20 == 7 && record.DeliveryCount() == 1:
		return kgo.AckRelease
	default:
		return kgo.AckAccept
	}
}

func run(bootstrap, topic, group, name string, acceptsAll bool) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	results := outcomes{hasFailed: map[int32]bool{}}
	emit("subscribed", []int{})
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ShareGroup(group), kgo.ConsumeTopics(topic),
		kgo.ClientID(name), kgo.ShareAckCallback(results.add), kgo.FetchMaxWait(500*time.Millisecond),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { fmt.Fprintln(os.Stderr, err) })
		records := fetches.Records()
		if len(records) == 0 {
			continue
		}
		var delivered [][4]int64
		for _, record := range records {
			status := statusOf(record, acceptsAll)
			delivered = append(delivered, [4]int64{int64(record.Partition), record.Offset, int64(record.DeliveryCount()), int64(status)})
		}
		emit("delivered", delivered)
		for _, record := range records {
			record.Ack(statusOf(record, acceptsAll))
		}
		if err := client.FlushAcks(context.Background()); err != nil {
			return err
		}
		emit("confirmed", results.takeConfirmed())
	}
	return nil
}

func main() {
	if len(os.Args) != 6 {
		fmt.Println("usage: share-member BOOTSTRAP TOPIC GROUP NAME accept|mixed")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5] == "accept"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
