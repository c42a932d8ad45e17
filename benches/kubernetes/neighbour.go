package main

import (
	"context"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// A neighbour waits this long after an error, so that it does not spin while a node is down.
	errorPause = 10 * time.Millisecond
	// The measurement begins after this time, even if a leak or a delete is still in progress.
	startTimeout = 2 * time.Minute
	// The generator collects garbage rarely, so a neighbour that holds much would need many gigabytes.
	neighbourHeapBytes = 2 << 30
)

// A neighbour is a careless client. It ignores its errors, and continues until its process exits.
// A neighbour that overloads a single node chooses the first endpoint.
type neighbour struct {
	// prepare writes the data that the neighbour needs. It may be nil.
	prepare func(context.Context) error
	// start returns when the victim's latencies begin to count.
	start func(context.Context, *tally) error
	// A flood's rate covers the whole run. The rate of any other neighbour covers only start.
	isFlood bool
}

// A tally counts what a neighbour has achieved.
type tally struct {
	operations atomic.Int64
	errors     failureCounter
}

type neighbourReport struct {
	Operations int64    `json:"operations"`
	Seconds    float64  `json:"seconds"`
	Errors     failures `json:"errors"`
}

func (l *load) neighbours() map[string]neighbour {
	return map[string]neighbour{
		"connections":        {start: l.leakConnections},
		"watch-leak":         {start: l.leakWatches},
		"lease-leak":         {start: l.leakLeases},
		"large-delete":       {prepare: l.prepareLargeDelete, start: l.deleteAll},
		"stalled-watches":    {prepare: l.prepareStalledWatches, start: l.deleteAll},
		"writers-16k":        {start: l.floodWrites(16_000), isFlood: true},
		"small-writes":       {start: l.floodWrites(100), isFlood: true},
		"writer-connections": {start: l.floodOnOwnConnections, isFlood: true},
		"abandoned-writes":   {start: l.abandonWrites, isFlood: true},
		"watches-behind":     {prepare: l.prepareLargeVersions, start: l.resumeWatches},
		"json-lists":         {prepare: l.prepareLists, start: l.floodJSONLists, isFlood: true},
		"unpaged-lists":      {prepare: l.prepareLists, start: l.floodLists, isFlood: true},
		"health-calls":       {start: l.floodHealthCalls, isFlood: true},
		"renewals":           {start: l.floodRenewals, isFlood: true},
		"large-gets":         {prepare: l.prepareLargeValues, start: l.floodLargeGets, isFlood: true},
		"transaction-lists":  {prepare: l.prepareLists, start: l.floodTransactionLists, isFlood: true},
		"combined":           {prepare: l.prepareLists, start: l.combine, isFlood: true},
		"logins":             {prepare: l.enableAuth, start: l.floodLogins, isFlood: true},
	}
}

// combine starts the neighbours that need the most memory, one after the other.
func (l *load) combine(ctx context.Context, achieved *tally) error {
	for _, start := range []func(context.Context, *tally) error{
		l.leakWatches, l.leakConnections, l.floodJSONLists, l.floodLists, l.floodTransactionLists, l.floodWrites(16_000),
	} {
		if err := start(ctx, achieved); err != nil {
			return err
		}
	}
	return nil
}

func (l *load) playNeighbour(ctx context.Context, name string) (neighbourReport, error) {
	n, ok := l.neighbours()[name]
	if !ok {
		names := strings.Join(slices.Sorted(maps.Keys(l.neighbours())), ", ")
		return neighbourReport{}, fmt.Errorf("there is no such role; the roles are victim, %s", names)
	}
	debug.SetMemoryLimit(neighbourHeapBytes)
	if err := l.connectAPIServers(); err != nil {
		return neighbourReport{}, err
	}
	if n.prepare != nil {
		if err := n.prepare(ctx); err != nil {
			return neighbourReport{}, err
		}
	}
	if err := reach("ready"); err != nil {
		return neighbourReport{}, err
	}
	var achieved tally
	began := time.Now()
	if err := n.start(ctx, &achieved); err != nil {
		return neighbourReport{}, err
	}
	atStart := achieved.since(began)
	if err := reach("started"); err != nil {
		return neighbourReport{}, err
	}
	report := achieved.since(began)
	if !n.isFlood {
		report.Operations, report.Seconds = atStart.Operations, atStart.Seconds
	}
	return report, nil
}

func (t *tally) since(began time.Time) neighbourReport {
	return neighbourReport{t.operations.Load(), time.Since(began).Seconds(), t.errors.total()}
}

// flood starts count workers that repeat step as fast as the store allows.
func (t *tally) flood(count int, step func(worker int) error) {
	for worker := range count {
		go func() {
			for {
				if err := step(worker); err != nil {
					t.errors.add(err)
					time.Sleep(errorPause)
				} else {
					t.operations.Add(1)
				}
			}
		}()
	}
}
