// Load generator for etcd, with the same keys and values as the TiKV load generators. See bench/load.py for the
// arguments and the output format.
//
// usage: etcd-load ENDPOINT,... put|get|fill IN_FLIGHT KEYS SECONDS
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	connections = 8 // a single connection would limit etcd's throughput
	valueBytes  = 100
)

type report struct {
	Done    int     `json:"done"`
	Seconds float64 `json:"seconds"`
	P50     float64 `json:"p50_ms"`
	P99     float64 `json:"p99_ms"`
	Warmed  int     `json:"warmed"`
	CPU     float64 `json:"cpu_s"`
}

type load struct {
	clients []*clientv3.Client
	action  string
	workers int
	keys    int
	value   string
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "etcd-load:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 5 {
		return fmt.Errorf("expected five arguments, got %d", len(args))
	}
	workers, one := strconv.Atoi(args[2])
	keys, two := strconv.Atoi(args[3])
	seconds, three := strconv.ParseFloat(args[4], 64)
	if one != nil || two != nil || three != nil {
		return fmt.Errorf("expected numbers, got %v", args[2:])
	}
	work := load{action: args[1], workers: workers, keys: keys, value: strings.Repeat("x", valueBytes)}
	for range make([]struct{}, connections) {
		client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(args[0], ","), DialTimeout: 5 * time.Second})
		if err != nil {
			return err
		}
		work.clients = append(work.clients, client)
	}
	if work.action == "fill" {
		return work.fill()
	}
	cpu := used()
	warmed, err := work.until(time.Now().Add(100 * time.Millisecond))
	if err != nil {
		return err
	}
	began := time.Now()
	took, err := work.until(began.Add(time.Duration(seconds * float64(time.Second))))
	if err != nil {
		return err
	}
	all := time.Since(began)
	sort.Slice(took, func(i, j int) bool { return took[i] < took[j] })
	at := func(share float64) float64 {
		return float64(took[int(share*float64(len(took)-1))].Microseconds()) / 1000
	}
	seen := report{len(took), all.Seconds(), at(0.5), at(0.99), len(warmed), (used() - cpu).Seconds()}
	return json.NewEncoder(os.Stdout).Encode(seen)
}

func used() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func key(number int) string { return fmt.Sprintf("bench-%08d", number) }

// until runs the workers until the deadline and returns the latency of every operation.
func (l load) until(end time.Time) ([]time.Duration, error) {
	took := make([][]time.Duration, l.workers)
	err := l.each(func(number int) error {
		chance := rand.New(rand.NewSource(int64(number)))
		for time.Now().Before(end) {
			began := time.Now()
			if err := l.act(l.clients[number%connections], key(chance.Intn(l.keys))); err != nil {
				return err
			}
			took[number] = append(took[number], time.Since(began))
		}
		return nil
	})
	var all []time.Duration
	for _, each := range took {
		all = append(all, each...)
	}
	return all, err
}

// each runs all workers to completion and returns the first error.
func (l load) each(work func(number int) error) error {
	failed := make(chan error, l.workers)
	var group sync.WaitGroup
	for number := 0; number < l.workers; number++ {
		group.Add(1)
		go func(number int) {
			defer group.Done()
			if err := work(number); err != nil {
				failed <- err
			}
		}(number)
	}
	group.Wait()
	close(failed)
	return <-failed
}

func (l load) act(client *clientv3.Client, key string) error {
	if l.action == "put" {
		_, err := client.Put(context.Background(), key, l.value)
		return err
	}
	got, err := client.Get(context.Background(), key) // etcd reads are linearizable by default
	if err == nil && (len(got.Kvs) != 1 || len(got.Kvs[0].Value) != valueBytes) {
		err = fmt.Errorf("%s is %v", key, got.Kvs)
	}
	return err
}

// fill writes every key once.
func (l load) fill() error {
	began := time.Now()
	err := l.each(func(number int) error {
		for next := number; next < l.keys; next += l.workers {
			if _, err := l.clients[number%connections].Put(context.Background(), key(next), l.value); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(report{Done: l.keys, Seconds: time.Since(began).Seconds()})
}
