package robustness

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

var (
	seeds       = flag.String("seeds", "", "the seeds to run, separated by commas")
	seconds     = flag.Int("seconds", 0, "how long to start further runs with random seeds")
	steps       = flag.Int("steps", 8, "the number of steps in each run")
	faultNames  = flag.String("faults", "", "a regular expression that selects the faults")
	actionNames = flag.String("actions", "", "a regular expression that selects the actions")
	restores    = flag.Int("restores", statedLimits.restores, "how many of the times that were reported as backed up to restore")
	dryRun      = flag.Bool("dry-run", false, "print the plans instead of running them")
)

func TestTorture(t *testing.T) {
	end := time.Now().Add(time.Duration(*seconds) * time.Second)
	given := strings.FieldsFunc(*seeds, func(c rune) bool { return c == ',' })
	for _, text := range given {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("-seeds takes numbers, such as 1,2: %v", err)
		}
		torture(t, seed)
	}
	for isFirst := len(given) == 0; isFirst || time.Now().Before(end); isFirst = false {
		torture(t, rand.Uint64N(1_000_000))
	}
}

func torture(t *testing.T, seed uint64) {
	p := newPlan(seed, *steps, selection(t, *faultNames, namesOfFaults()), selection(t, *actionNames, namesOfActions()))
	if *dryRun {
		t.Logf("seed %d: %v: %q", seed, p, p.steps)
		return
	}
	l := statedLimits
	l.served = slowed(l.served)
	l.named = slowed(l.named)
	l.restores = *restores
	if !t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { startRun(t, p, l).execute() }) {
		t.Logf("to repeat it: scripts/test-robustness %s -test.run Torture -seeds %d -steps %d -restores %d -slowness %d -faults '%s' -actions '%s'",
			program(""), seed, *steps, *restores, *slowness, *faultNames, *actionNames)
	}
}

// selection refuses a misspelled pattern, with which a run would test nothing.
func selection(t *testing.T, pattern string, names []string) *regexp.Regexp {
	compiled, err := regexp.Compile(pattern)
	if err != nil || pattern != "none" && !slices.ContainsFunc(names, compiled.MatchString) {
		t.Fatalf("%q must be \"none\", or a regular expression that matches some of %q", pattern, names)
	}
	return compiled
}

func namesOfFaults() (names []string) {
	for _, f := range faults {
		names = append(names, f.name)
	}
	return names
}

func namesOfActions() (names []string) {
	for _, a := range actions {
		names = append(names, a.name)
	}
	return names
}

func TestKnownFailuresNameExistingStepsAndNeverExcuseSafetyOrAccess(t *testing.T) {
	names := slices.Concat(namesOfFaults(), namesOfActions(), []string{""})
	for _, known := range knownFailures {
		for _, name := range append(known.during, known.after) {
			if !slices.Contains(names, name) {
				t.Errorf("%s: there is no fault or action %q", known.name, name)
			}
		}
		if slices.Contains(known.rules, wrongHistory) || slices.Contains(known.rules, intrusion) {
			t.Errorf("%s must be fixed at once", known.name)
		}
	}
}

func TestTheIntruderKnowsEveryForbiddenOperation(t *testing.T) {
	matrix, err := os.ReadFile("../../raftkv/tests/security/matrix/expected.txt")
	denied := regexp.MustCompile(`(?m)^(\w+) +ud\S\S `).FindAllStringSubmatch(string(matrix), -1)
	if len(denied) == 0 {
		t.Fatalf("the matrix has no denials: %v", err)
	}
	for _, row := range denied {
		if !slices.ContainsFunc(forbiddenRequests(), func(words []string) bool { return words[0] == row[1] }) {
			t.Errorf("forbidden.txt has no line for %s", row[1])
		}
	}
}
