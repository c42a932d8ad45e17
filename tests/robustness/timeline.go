package robustness

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"
)

// A rule is one way in which a check can fail.
type rule string

const (
	wrongHistory   rule = "safety/history"
	intrusion      rule = "access/intrusion"
	revokedServed  rule = "access/revoked"
	majorityStalls rule = "progress/majority"
	clientStranded rule = "progress/stranded"
	nodeExits      rule = "progress/exit"
	neverFinishes  rule = "progress/deadline"
	joinStalls     rule = "progress/join"
	watchEnds      rule = "progress/watch"
	faultUnnamed   rule = "truth/unnamed"
	wrongBlame     rule = "truth/blame"
	falseOK        rule = "truth/ok"
	falseAlarm     rule = "truth/alarm"
	falseSuccess   rule = "truth/command"
	notRestorable  rule = "recovery/refused"
	wrongRestore   rule = "recovery/state"
	wrongTime      rule = "recovery/time"
	overMemory     rule = "bounds/memory"
	creep          rule = "bounds/creep"
)

type violation struct {
	rule    rule
	message string
	// during has the names of the current fault and action, and after has those of all steps since the last restore.
	during, after []string
}

// timeline records what the test has done, and what went wrong.
type timeline struct {
	output        io.Writer
	mutex         sync.Mutex
	lines         []string
	violations    []violation
	during, after []string
	// A lasting violation is reported once in each step.
	reported []string
}

// note uses the same clock and zone as the logs of the nodes.
func (l *timeline) note(format string, arguments ...any) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	line := time.Now().UTC().Format("15:04:05.0 ") + fmt.Sprintf(format, arguments...)
	l.lines = append(l.lines, line)
	fmt.Fprintln(l.output, line)
}

func (l *timeline) beginStep(names ...string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.during, l.reported = names, nil
	l.after = append(l.after, names...)
}

// forgetSteps keeps the faults of a lost cluster from excusing its successor.
func (l *timeline) forgetSteps() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.after = slices.Clone(l.during)
}

func (l *timeline) violate(broken rule, format string, arguments ...any) {
	l.mutex.Lock()
	v := violation{broken, fmt.Sprintf(format, arguments...), l.during, l.after}
	label := v.label()
	isNew := !slices.Contains(l.reported, label)
	if isNew {
		l.reported = append(l.reported, label)
		l.violations = append(l.violations, v)
	}
	l.mutex.Unlock()
	if isNew {
		l.note("  %v", v)
	}
}

func (l *timeline) found() []violation {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return slices.Clone(l.violations)
}

func (l *timeline) String() string {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return strings.Join(l.lines, "\n")
}

func (v violation) label() string {
	if known := v.known(); known != nil {
		return fmt.Sprintf("KNOWN %s (issue %d, %s)", v.rule, known.issue, known.name)
	}
	return fmt.Sprint("VIOLATION ", v.rule)
}

func (v violation) String() string { return v.label() + ": " + v.message }

// streaks measures for how long conditions have held without interruption.
type streaks map[string]time.Time

func (s streaks) observe(condition string, holds bool) time.Duration {
	if !holds {
		delete(s, condition)
		return 0
	}
	if s[condition].IsZero() {
		s[condition] = time.Now()
	}
	return time.Since(s[condition])
}
