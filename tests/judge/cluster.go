package judge

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"raftkv/testbed/nodes"
)

const (
	clusterSize  = 3
	pollInterval = 50 * time.Millisecond
)

type store string

const (
	raftkv store = "raftkv"
	etcd   store = "etcd"
)

// A cluster is observed through etcd's API alone, so that both stores are treated alike.
type cluster struct {
	*nodes.Cluster
	store store
}

// status is a part of the response to etcd's Status request.
type status struct {
	Header struct {
		Member   uint64 `json:"member_id,string"`
		Revision int64  `json:"revision,string"`
	}
	Leader uint64 `json:"leader,string"`
}

func (c cluster) start() error {
	if c.store == etcd {
		c.InitEtcd(os.Getenv("ETCD"), clusterSize)
	} else {
		// The workload cannot use TLS.
		c.Environment = []string{"RAFTKV_API_INSECURE_ALLOW_PLAINTEXT=true", "RAFTKV_STORAGE_LOG_SEGMENT_MIB=4"}
		if err := c.Init(clusterSize); err != nil {
			return err
		}
	}
	if err := launch(c.Nodes); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), nodes.Deadline)
	defer cancel()
	if _, _, found := c.awaitLeader(ctx, 0); !found {
		return fmt.Errorf("the new cluster has no leader after %v", nodes.Deadline)
	}
	return nil
}

// awaitLeader waits for a leader that is past a revision, and returns its index and its revision.
func (c cluster) awaitLeader(ctx context.Context, past int64) (index int, revision int64, found bool) {
	for sleep(ctx, pollInterval) {
		for index, node := range c.Nodes {
			status, err := statusOf(node)
			if err == nil && status.Leader == status.Header.Member && status.Header.Revision > past {
				return index, status.Header.Revision, true
			}
		}
	}
	return 0, 0, false
}

func (c cluster) checkRunning() error {
	for _, node := range c.Nodes {
		if len(node.Exited) > 0 {
			return fmt.Errorf("%s has exited by itself: %v", node.Name(), node.Wait())
		}
	}
	return nil
}

func launch(stopped []*nodes.Node) error {
	for _, node := range stopped {
		if err := node.Launch(); err != nil {
			return err
		}
	}
	return nil
}

func statusOf(node *nodes.Node) (result status, err error) {
	client := http.Client{Timeout: 500 * time.Millisecond}
	response, err := client.Post("http://"+node.Address()+"/v3/maintenance/status", "application/json", strings.NewReader("{}"))
	if err != nil {
		return result, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(response.Body).Decode(&result)
	return result, err
}

// sleep returns false if the context ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
