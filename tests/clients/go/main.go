// Tests with two Go clients, franz-go and sarama. Both must read back unchanged what either writes. pytest runs them.
package main

import (
	"bytes"
	"fmt"
	"math/rand"
	"os"
	"slices"
	"time"
)

const timeout = 30 * time.Second

// Header is one record header; a nil Value is Kafka's null.
type Header struct {
	Key   string
	Value []byte
}

// Record is a record, independent of any client library.
type Record struct {
	Offset    int64
	Key       []byte
	Value     []byte
	Headers   []Header
	Timestamp int64
}

var baseTimestampMs = time.Now().Add(-time.Hour).UnixMilli()

// varied returns records with null, empty, random and non-UTF-8 bytes, and with duplicate header keys.
func varied(count int) []Record {
	noise := rand.New(rand.NewSource(int64(count)))
	keys := [][]byte{nil, {}, []byte("key"), {0xff, 0xfe, 0x00}}
	headers := [][]Header{
		nil,
		{{"twice", []byte("1")}, {"twice", []byte("2")}, {"empty", []byte{}}, {"twice", []byte("1")}},
		{{"binary", []byte{0xff, 0x80, 0x00}}, {"ünicode", []byte("x")}},
	}
	records := make([]Record, count)
	for i := range records {
		random := make([]byte, 1+noise.Intn(500))
		noise.Read(random)
		values := [][]byte{[]byte(fmt.Sprint("value ", i)), nil, {}, bytes.Repeat([]byte("abc"), 300), random}
		records[i] = Record{
			Offset:    int64(i),
			Key:       keys[i%len(keys)],
			Value:     values[noise.Intn(len(values))],
			Headers:   headers[i/len(keys)%len(headers)],
			Timestamp: baseTimestampMs + int64(i),
		}
	}
	return records
}

func sameBytes(a, b []byte) bool { return bytes.Equal(a, b) && (a == nil) == (b == nil) }

func sameHeader(a, b Header) bool { return a.Key == b.Key && bytes.Equal(a.Value, b.Value) }

// compare fails at the first field that differs.
func compare(got, want []Record) error {
	if len(got) != len(want) {
		return fmt.Errorf("got %d records, want %d", len(got), len(want))
	}
	for i := range want {
		g, w := got[i], want[i]
		if g.Offset != w.Offset || !sameBytes(g.Key, w.Key) || !sameBytes(g.Value, w.Value) ||
			g.Timestamp != w.Timestamp || !slices.EqualFunc(g.Headers, w.Headers, sameHeader) {
			return fmt.Errorf("record %d: got %+v, want %+v", i, g, w)
		}
	}
	return nil
}

func topicName(purpose string) string {
	return fmt.Sprintf("go-%s-%x", purpose, time.Now().UnixNano())
}

type namedTest struct {
	name string
	run  func(bootstrap string) error
}

func main() {
	if len(os.Args) < 3 {
		fmt.Println("usage: go-suite HOST:PORT TEST | list GROUP | member ... | secured ... | load ... | write-batches ... | print-keys ...")
		os.Exit(2)
	}
	if os.Args[1] == "member" && len(os.Args) == 10 {
		if err := runMember(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if os.Args[1] == "secured" && len(os.Args) == 3 {
		if err := runSecured(os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if os.Args[1] == "write-batches" && len(os.Args) == 7 {
		if err := writeBatches(os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if os.Args[1] == "print-keys" && len(os.Args) > 5 {
		fmt.Fprintln(os.Stderr, printKeys(os.Args[2], os.Args[3], os.Args[4], os.Args[5:]))
		os.Exit(1)
	}
	if os.Args[1] == "load" {
		if err := runLoad(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	groups := map[string][]namedTest{
		"clients":      append(franzTests(), saramaTests()...),
		"groups":       groupTests(),
		"transactions": transactionTests(),
	}
	if os.Args[1] == "list" {
		for _, test := range groups[os.Args[2]] {
			fmt.Println(test.name)
		}
		return
	}
	for _, tests := range groups {
		for _, test := range tests {
			if test.name != os.Args[2] {
				continue
			}
			if err := test.run(os.Args[1]); err != nil {
				fmt.Fprintln(os.Stderr, err)
				os.Exit(1)
			}
			return
		}
	}
	fmt.Fprintf(os.Stderr, "no test is named %q\n", os.Args[2])
	os.Exit(2)
}
