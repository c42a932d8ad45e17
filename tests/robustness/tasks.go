package robustness

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"
)

// tasks are goroutines that end together.
type tasks struct {
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup
}

func newTasks(t *testing.T) *tasks {
	all := &tasks{}
	all.ctx, all.stop = context.WithCancel(t.Context())
	t.Cleanup(all.finish)
	return all
}

func (t *tasks) finish() {
	t.stop()
	t.running.Wait()
}

// repeat calls step until the tasks end, with a random pause of this average length before each call.
func (t *tasks) repeat(pause time.Duration, step func(context.Context)) {
	t.running.Go(func() {
		for {
			select {
			case <-t.ctx.Done():
				return
			case <-time.After(pause/2 + rand.N(pause)):
				t.attempt(step)
			}
		}
	})
}

// overlap is like repeat, but a call that hangs does not delay the next call. Such a load does not adapt
// to slow nodes by itself.
func (t *tasks) overlap(pause time.Duration, step func(context.Context)) {
	t.repeat(slowed(pause), func(context.Context) { t.running.Go(func() { t.attempt(step) }) })
}

func (t *tasks) attempt(step func(context.Context)) {
	ctx, cancel := context.WithTimeout(t.ctx, requestTimeout)
	defer cancel()
	step(ctx)
}
