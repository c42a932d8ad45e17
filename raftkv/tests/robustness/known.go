package robustness

import "slices"

// A knownFailure is a bug of raftkv that an open issue describes. A run reports it, and does not fail.
type knownFailure struct {
	issue int
	name  string
	rules []rule
	// The failure occurs in a step with one of these faults or actions.
	during []string
	// Alternatively, it occurs at any time after this fault or action has begun.
	after string
}

// knownFailures is the only list of exceptions. The fix of a bug removes its entry.
var knownFailures = []knownFailure{
	{issue: 79, name: "a slow flush stops the cluster", during: []string{"hanging flush"},
		rules: []rule{majorityStalls, falseOK, faultUnnamed}},
	{issue: 79, name: "a node that cannot apply keeps its role and its clients", during: []string{"hanging reads"},
		rules: []rule{majorityStalls, falseOK, faultUnnamed}},
	{issue: 79, name: "read errors are not reported", during: []string{"failing reads"},
		rules: []rule{falseOK, faultUnnamed}},
	{issue: 79, name: "a leader with a bad link stays, and the link is not reported", during: []string{"packet loss", "narrow link"},
		rules: []rule{majorityStalls, falseOK, faultUnnamed, wrongBlame, neverFinishes}},
	{issue: 79, name: "a node finds no other path to its leader", during: []string{"broken link", "dead flow", "blocked UDP"},
		rules: []rule{clientStranded}},
	{issue: 79, name: "a deleted table goes unnoticed", during: []string{"deleted tables"},
		rules: []rule{faultUnnamed}},
	{issue: 79, name: "a damaged table is shipped to new members and into backups", during: []string{"damaged table"},
		rules: []rule{neverFinishes, notRestorable}},

	{issue: 80, name: "a time includes later writes", during: []string{"rollback to a time"},
		rules: []rule{falseSuccess}},
	{issue: 80, name: "a wrong clock misdates revisions", after: "wrong clock",
		rules: []rule{wrongTime}},
	{issue: 80, name: "a hole in the chain counts as backed up", after: "lost backup file",
		rules: []rule{notRestorable}},

	{issue: 81, name: "many small writers starve another writer", during: []string{"fleet of writers"},
		rules: []rule{majorityStalls, falseOK}},
	{issue: 81, name: "watches and socket buffers exceed the memory", during: []string{"watches behind", "stalled watchers"},
		rules: []rule{overMemory}},
}

func (v violation) known() *knownFailure {
	for _, known := range knownFailures {
		isDuring := slices.ContainsFunc(known.during, func(name string) bool { return slices.Contains(v.during, name) })
		if slices.Contains(known.rules, v.rule) && (isDuring || known.after != "" && slices.Contains(v.after, known.after)) {
			return &known
		}
	}
	return nil
}
