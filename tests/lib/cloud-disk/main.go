// Serves one file from memory, with the latency and the limits of a cloud disk. See ../cloud_disk.py.
//
//	cloud-disk FILE BYTES DIRECTORY
//
// It mounts itself on FILE. Each line of standard input is a JSON object that changes some settings, and is
// acknowledged with an empty line. At the end of the input, it removes the limits and unmounts DIRECTORY, so a killed
// test leaves no mount. It exits when the loop device closes the file.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// A stalled request checks this often whether the stall has ended.
const stallPoll = 10 * time.Millisecond

// All times are in seconds.
type settings struct {
	Latency, PerIO, PerByte float64
	// On CLOCK_MONOTONIC.
	StalledUntil float64
}

type disk struct {
	fuse.RawFileSystem
	content []byte

	mutex    sync.Mutex
	settings settings
	// The time at which the limits admit the next request.
	nextStart float64
}

func now() float64 {
	var clock unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &clock))
	return float64(clock.Nano()) / 1e9
}

// Waits until a request completes, and returns its part of the content. Requests wait concurrently.
func (d *disk) access(offset uint64, size uint32) []byte {
	d.mutex.Lock()
	for now() < d.settings.StalledUntil {
		d.mutex.Unlock()
		time.Sleep(stallPoll)
		d.mutex.Lock()
	}
	start := max(now(), d.nextStart)
	d.nextStart = start + max(d.settings.PerIO, d.settings.PerByte*float64(size))
	completion := start + d.settings.Latency
	d.mutex.Unlock()
	time.Sleep(time.Duration((completion - now()) * 1e9))
	end := uint64(len(d.content))
	return d.content[min(offset, end):min(offset+uint64(size), end)]
}

func (d *disk) configure(changed settings) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.settings = changed
}

func (d *disk) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = fuse.Attr{Mode: fuse.S_IFREG | 0o600, Nlink: 1, Size: uint64(len(d.content))}
	return fuse.OK
}

func (d *disk) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES
	return fuse.OK
}

func (d *disk) Read(_ <-chan struct{}, in *fuse.ReadIn, _ []byte) (fuse.ReadResult, fuse.Status) {
	return fuse.ReadResultData(d.access(in.Offset, in.Size)), fuse.OK
}

func (d *disk) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	return uint32(copy(d.access(in.Offset, in.Size), data)), fuse.OK
}

func check(err error) {
	if err != nil {
		log.Fatalf("cloud-disk: %v", err)
	}
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: cloud-disk FILE BYTES DIRECTORY")
	}
	file, directory := os.Args[1], os.Args[3]
	size, err := strconv.Atoi(os.Args[2])
	check(err)
	content, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE)
	check(err)
	served := &disk{RawFileSystem: fuse.NewDefaultRawFileSystem(), content: content}
	server, err := fuse.NewServer(served, file, &fuse.MountOptions{
		Name:              "cloud-disk",
		DirectMountStrict: true,
		MaxWrite:          256 << 10,
		MaxBackground:     256,
		// Otherwise the loop device has only one request in flight.
		ExtraCapabilities: fuse.CAP_ASYNC_DIO,
	})
	check(err)
	// go-fuse leaves /dev/fuse open across exec, and a child would keep the mount alive after a kill.
	check(unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC))
	go func() {
		var changed settings
		for input := json.NewDecoder(os.Stdin); input.Decode(&changed) == nil; {
			served.configure(changed)
			fmt.Println()
		}
		served.configure(settings{})
		// Another process unmounts, because this one could not be killed while it waits for its own responses.
		// An error means that a path is no longer mounted.
		_ = exec.Command("umount", "--lazy", file, directory).Run()
	}()
	server.Serve()
}
