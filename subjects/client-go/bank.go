package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// The bank has 300 accounts with balances from 0 to 299. Each transaction swaps the balances of some accounts and
// increments its worker's counter. Every snapshot must therefore contain each balance exactly once, and each counter
// must match the worker's acknowledged commits.
const (
	accounts = 300
	together = 200 // accounts updated as one large group; the rest are updated in conflicting pairs
	workers  = 4
	stuck    = time.Minute // a worker fails if it cannot commit for this long
)

// worker counts its acknowledged commits, and the commits with an unknown outcome since the last acknowledgement.
type worker struct {
	id, acknowledged, unknown int
}

// wrong is a consistency violation, as opposed to a request failure that can be retried.
type wrong struct{ error }

func account(number int) []byte { return []byte(fmt.Sprintf("%s-bank-%03d", version(), number)) }
func counter(id int) []byte     { return []byte(fmt.Sprintf("%s-count-%d", version(), id)) }

func (w *worker) check(found int) error {
	if highest := w.acknowledged + w.unknown; found < w.acknowledged || found > highest {
		return wrong{fmt.Errorf("counter %d is %d, but must be from %d to %d", w.id, found, w.acknowledged, highest)}
	}
	return nil
}

// step runs one transaction. Worker 0 updates the large group of accounts, worker 1 uses pessimistic transactions, and
// worker 2 enables async commit and one-phase commit.
func (w *worker) step(ctx context.Context, client *txnkv.Client) error {
	keys := [][]byte{counter(w.id)}
	if w.id == 0 {
		for number := 0; number < together; number++ {
			keys = append(keys, account(number))
		}
	} else {
		two := rand.Perm(accounts - together)[:2]
		keys = append(keys, account(together+two[0]), account(together+two[1]))
	}
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	txn.SetPessimistic(w.id == 1)
	txn.SetEnableAsyncCommit(w.id == 2)
	txn.SetEnable1PC(w.id == 2)
	count, err := w.exchange(ctx, client, txn, keys)
	if err != nil {
		return errors.Join(err, txn.Rollback())
	}
	if err = txn.Commit(ctx); err != nil {
		if errors.Is(err, tikverr.ErrResultUndetermined) {
			w.unknown++
		}
		return err
	}
	w.acknowledged, w.unknown = count+1, 0
	return nil
}

func (w *worker) exchange(ctx context.Context, client *txnkv.Client, txn *transaction.KVTxn, keys [][]byte) (int, error) {
	at := txn.StartTS()
	if txn.IsPessimistic() {
		if err := lock(ctx, txn, 10_000, keys...); err != nil {
			return 0, err
		}
		var err error
		if at, err = client.GetTimestamp(ctx); err != nil {
			return 0, err
		}
	}
	values, err := valuesAt(ctx, client, at, keys)
	if err != nil {
		return 0, err
	}
	if err := w.check(values[0]); err != nil {
		return 0, err
	}
	for index, key := range keys {
		value := values[0] + 1
		if index > 0 {
			value = values[1+index%(len(keys)-1)]
		}
		if err := txn.Set(key, []byte(strconv.Itoa(value))); err != nil {
			return 0, err
		}
	}
	return values[0], nil
}

// run commits transactions until one succeeds after the deadline. It returns the longest gap between commits.
func (w *worker) run(client *txnkv.Client, end time.Time) (longest time.Duration, err error) {
	last := time.Now()
	for {
		ctx, cancel := context.WithTimeout(context.Background(), stuck)
		err = w.step(ctx, client)
		cancel()
		pause := time.Since(last)
		longest = max(longest, pause)
		switch {
		case errors.As(err, &wrong{}):
			return longest, err
		case err != nil && pause > stuck:
			return longest, fmt.Errorf("worker %d made no commit for %.0f s: %w", w.id, pause.Seconds(), err)
		case err == nil && time.Now().After(end):
			return longest, nil
		case err == nil:
			last = time.Now()
		}
		if w.id == 0 {
			time.Sleep(450 * time.Millisecond)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// valuesAt reads the integer values of the keys from the snapshot at the given timestamp.
func valuesAt(ctx context.Context, client *txnkv.Client, at uint64, keys [][]byte) ([]int, error) {
	found, err := client.GetSnapshot(at).BatchGet(ctx, keys)
	if err != nil {
		return nil, err
	}
	values := make([]int, len(keys))
	for index, key := range keys {
		entry, isThere := found[string(key)]
		if !isThere {
			return nil, wrong{fmt.Errorf("%s is missing", key)}
		}
		if values[index], err = strconv.Atoi(string(valueOf(entry))); err != nil {
			return nil, wrong{err}
		}
	}
	return values, nil
}

func checkSnapshot(ctx context.Context, client *txnkv.Client) error {
	at, err := client.GetTimestamp(ctx)
	if err != nil {
		return err
	}
	keys := make([][]byte, accounts)
	for number := range keys {
		keys[number] = account(number)
	}
	balances, err := valuesAt(ctx, client, at, keys)
	if err != nil {
		return err
	}
	sort.Ints(balances)
	for index, balance := range balances {
		if index != balance {
			return wrong{fmt.Errorf("a snapshot at %d does not hold each balance once: %d stands for %d", at, balance, index)}
		}
	}
	return nil
}

func readSnapshots(client *txnkv.Client, end time.Time) (string, error) {
	count, last := 0, time.Now()
	for time.Now().Before(end) {
		ctx, cancel := context.WithTimeout(context.Background(), stuck)
		err := checkSnapshot(ctx, client)
		cancel()
		switch {
		case err == nil:
			count, last = count+1, time.Now()
		case errors.As(err, &wrong{}):
			return "", err
		case time.Since(last) > stuck:
			return "", fmt.Errorf("no snapshot for %s: %w", stuck, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
	return fmt.Sprintf("%d snapshots", count), nil
}

func bank(endpoints []string, duration time.Duration) {
	end := time.Now().Add(duration)
	client, err := txnkv.NewClient(endpoints)
	if err == nil {
		err = open(client)
	}
	report("open 300 accounts in one transaction", "", err)
	if err != nil {
		return
	}
	var group sync.WaitGroup
	all, pauses, failed := make([]worker, workers), make([]time.Duration, workers), make([]error, workers)
	for id := range all {
		all[id].id = id
		group.Add(1)
		go func(id int) {
			defer group.Done()
			pauses[id], failed[id] = all[id].run(client, end)
		}(id)
	}
	snapshots, inconsistent := readSnapshots(client, end)
	group.Wait()
	commits, longest := 0, time.Duration(0)
	for id := range all {
		commits += all[id].acknowledged
		longest = max(longest, pauses[id])
	}
	note := fmt.Sprintf("%d commits, the longest pause was %.1f s", commits, longest.Seconds())
	report("no acknowledged commit is lost", note, errors.Join(failed...))
	report("every snapshot is consistent", snapshots, inconsistent)
	report("a new client reads the same data", "", lookAgain(endpoints, all))
}

func open(client *txnkv.Client) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	for number := 0; number < accounts; number++ {
		err = errors.Join(err, txn.Set(account(number), []byte(strconv.Itoa(number))))
	}
	for id := 0; id < workers; id++ {
		err = errors.Join(err, txn.Set(counter(id), []byte("0")))
	}
	return errors.Join(err, txn.Commit(context.Background()))
}

// lookAgain verifies the final state of the bank with a new client.
func lookAgain(endpoints []string, all []worker) error {
	client, err := txnkv.NewClient(endpoints)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), stuck)
	defer cancel()
	if err := checkSnapshot(ctx, client); err != nil {
		return err
	}
	at, err := client.GetTimestamp(ctx)
	if err != nil {
		return err
	}
	for _, one := range all {
		found, err := valuesAt(ctx, client, at, [][]byte{counter(one.id)})
		if err != nil {
			return err
		}
		if err := one.check(found[0]); err != nil {
			return err
		}
	}
	return nil
}

func report(name, note string, err error) {
	told := check{Check: name, Passed: err == nil, Note: note}
	if err != nil {
		told.Note, told.Why = "", strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	told.print()
}
