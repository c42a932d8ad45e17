package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
)

// The program `compare` coordinates the victim and its neighbour, which are separate processes. Each
// of them prints a line when it has reached a stage, and waits for a line before its next stage.
var cues = bufio.NewReader(os.Stdin)

// play runs the victim or a neighbour, and prints its report as one line of JSON.
func (l *load) play(ctx context.Context, role string) error {
	var report any
	var err error
	if role == "victim" {
		report, err = l.playVictim(ctx)
	} else {
		report, err = l.playNeighbour(ctx, role)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", role, err)
	}
	return json.NewEncoder(os.Stdout).Encode(report)
}

// reach announces a stage, and waits for the cue to continue.
func reach(stage string) error {
	fmt.Println(stage)
	if _, err := cues.ReadString('\n'); err != nil {
		return fmt.Errorf("no line on stdin after %q: %w", stage, err)
	}
	return nil
}

// failures describes the errors of one kind.
type failures struct {
	Count int64  `json:"count"`
	First string `json:"first,omitempty"`
}

// A failureCounter collects errors from several goroutines.
type failureCounter struct {
	mutex sync.Mutex
	seen  failures
}

// add ignores nil.
func (c *failureCounter) add(err error) {
	if err == nil {
		return
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.seen.Count++; c.seen.Count == 1 {
		c.seen.First = err.Error()
	}
}

func (c *failureCounter) total() failures {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.seen
}
