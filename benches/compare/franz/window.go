package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// errMeasured ends the clients when the measurement is over.
var errMeasured = errors.New("the measurement is over")

// window counts what the clients finish between the end of the warm-up and the end of the run.
type window struct {
	// ready lets the warm-up begin. Each client calls it once.
	ready     func()
	fail      context.CancelCauseFunc
	isOpen    atomic.Bool
	count     atomic.Int64
	mutex     sync.Mutex
	latencies []time.Duration
}

func (it *window) add(count int) {
	if it.isOpen.Load() {
		it.count.Add(int64(count))
	}
}

// repeat runs an operation until it fails, and counts each with its duration.
func (it *window) repeat(operation func(round int) error) error {
	for round := 0; ; round++ {
		began := time.Now()
		if err := operation(round); err != nil {
			return err
		}
		if round == 0 {
			it.ready()
		}
		if it.isOpen.Load() {
			it.count.Add(1)
			it.mutex.Lock()
			it.latencies = append(it.latencies, time.Since(began))
			it.mutex.Unlock()
		}
	}
}

// measure runs the clients, each of which must work until its context ends.
func measure(ctx context.Context, it load, client func(context.Context, int, *window) error) (report, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ready := make(chan struct{}, it.clients)
	counts := &window{ready: func() { ready <- struct{}{} }, fail: stop}
	var running sync.WaitGroup
	for number := range it.clients {
		running.Go(func() { stop(client(ctx, number, counts)) })
	}
	for range it.clients {
		select {
		case <-ready:
		case <-ctx.Done():
		}
	}
	pause(ctx, it.warmup)
	before := usedSoFar(it.pids)
	counts.isOpen.Store(true)
	pause(ctx, it.measured)
	counts.isOpen.Store(false)
	used := usedSoFar(it.pids).since(before)
	stop(errMeasured)
	running.Wait()
	if err := context.Cause(ctx); err != errMeasured {
		return report{}, err
	}
	return newReport(it, counts.count.Load(), counts.latencies, used)
}

func pause(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}
