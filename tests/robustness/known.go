package robustness

import (
	"slices"
	"strings"
)

// A knownFailure is a bug of raftkv that an open issue describes. A run reports it, and does not fail.
type knownFailure struct {
	issue int
	name  string
	rules []rule
	// The failure occurs in a step with one of these faults or actions.
	during []string
	// Alternatively, it occurs at any time after this fault or action has begun.
	after string
	// The message must have this text.
	text string
}

// knownFailures is the only list of exceptions. The fix of a bug removes its entry.
var knownFailures []knownFailure

func (v violation) known() *knownFailure {
	for _, known := range knownFailures {
		isDuring := slices.ContainsFunc(known.during, func(name string) bool { return slices.Contains(v.during, name) })
		fits := strings.Contains(v.message, known.text)
		if fits && slices.Contains(known.rules, v.rule) && (isDuring || known.after != "" && slices.Contains(v.after, known.after)) {
			return &known
		}
	}
	return nil
}
