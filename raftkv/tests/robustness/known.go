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
	// These conditions narrow the entry: a victim has been the leader, and the message has this text.
	atLeader bool
	text     string
}

// knownFailures is the only list of exceptions. The fix of a bug removes its entry.
var knownFailures = []knownFailure{
	{issue: 79, name: "an unfit leader stays", during: []string{"hanging flush", "hanging reads", "packet loss", "narrow link"},
		rules: []rule{majorityStalls, joinStalls, wrongBlame}, atLeader: true},
	{issue: 79, name: "an unfit node does not send its clients elsewhere", during: []string{"hanging flush", "hanging reads"},
		rules: []rule{majorityStalls}, text: "the native client"},
	{issue: 79, name: "a disk or link that half works is reported late or never",
		during: []string{"hanging flush", "hanging reads", "failing reads", "packet loss", "narrow link"},
		rules:  []rule{falseOK, faultUnnamed}},
	{issue: 79, name: "a node finds no other path to its leader", during: []string{"broken link", "dead flow", "blocked UDP"},
		rules: []rule{clientStranded}},
	{issue: 79, name: "a deleted table goes unnoticed", during: []string{"deleted tables"},
		rules: []rule{faultUnnamed}},
	{issue: 79, name: "a damaged table is shipped to new members and into backups", during: []string{"damaged table"},
		rules: []rule{joinStalls, notRestorable}},

	{issue: 80, name: "a time includes later writes", during: []string{"rollback to a time"},
		rules: []rule{falseSuccess}, text: "changed bad"},
	{issue: 80, name: "a wrong clock misdates revisions", after: "wrong clock",
		rules: []rule{wrongTime}},
	{issue: 80, name: "a wrong clock misleads a rollback", after: "wrong clock",
		rules: []rule{falseSuccess}, text: "the rollback with --at"},
	{issue: 80, name: "a hole in the chain counts as backed up", after: "lost backup file",
		rules: []rule{notRestorable}, text: ".changes is missing"},

	{issue: 81, name: "many small writers starve another writer", during: []string{"fleet of writers"},
		rules: []rule{majorityStalls, falseOK}, text: "the uploading client"},
	{issue: 81, name: "watches and socket buffers exceed the memory", during: []string{"watches behind", "stalled watchers"},
		rules: []rule{overMemory}},
}

func (v violation) known() *knownFailure {
	for _, known := range knownFailures {
		isDuring := slices.ContainsFunc(known.during, func(name string) bool { return slices.Contains(v.during, name) })
		fits := strings.Contains(v.message, known.text) && (v.hasVictimLed || !known.atLeader)
		if fits && slices.Contains(known.rules, v.rule) && (isDuring || known.after != "" && slices.Contains(v.after, known.after)) {
			return &known
		}
	}
	return nil
}
