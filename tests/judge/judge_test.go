package judge

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var (
	firstSeed = flag.Uint64("seed", rand.Uint64N(1_000_000), "the first seed, which is random by default")
	seconds   = flag.Uint("seconds", 0, "continue with the following seeds for this long")
)

// An incomplete history is rare, so several in succession point to a fault of the store.
const roundsPerSeedMax = 5

func TestEtcdsValidatorAcceptsTheHistory(t *testing.T) {
	end := time.Now().Add(time.Duration(*seconds) * time.Second)
	for seed := *firstSeed; seed == *firstSeed || time.Now().Before(end); seed++ {
		for _, store := range []store{raftkv, etcd} {
			for left, repeat := roundsPerSeedMax, true; repeat; left-- {
				repeat = false
				t.Run(fmt.Sprintf("%s-%d", store, seed), func(t *testing.T) {
					err := runRound(t, store, seed)
					if repeat = errors.Is(err, errIncomplete) && left > 1; repeat {
						t.Skip(err)
					}
					if err != nil {
						t.Error(err)
					}
				})
			}
		}
	}
}

func runRound(t *testing.T, store store, seed uint64) error {
	dir, err := os.MkdirTemp("", fmt.Sprintf("judge-%s-%d-", store, seed))
	if err != nil {
		return err
	}
	r := newRound(t, store, seed, dir)
	if err := r.recordAndJudge(t); err != nil {
		return fmt.Errorf("%w\n%s\nThe logs and reports are in %s.\nTo repeat the faults, run: scripts/test-judge %s -seed %d",
			err, strings.Join(r.timeline, "\n"), dir, filepath.Dir(r.Program), seed)
	}
	return os.RemoveAll(dir)
}

func (r *round) recordAndJudge(t *testing.T) error {
	if err := r.record(); err != nil {
		return err
	}
	history, err := loadHistory(r.path(reportDir))
	if err != nil {
		return err
	}
	t.Logf("%d faults, %v", r.faults, history)
	return history.judge(r.Dir)
}
