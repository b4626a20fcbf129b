package main

import (
	"bytes"
	"fmt"
	"testing"

	"example.com/{{name}}/zraft"
)

func TestItCountsUntilItIsFull(t *testing.T) {
	var c counter
	reply, _, err := c.Apply(zraft.Command{Data: []byte("9223372036854775807")})
	if string(reply) != "9223372036854775807" || err != nil {
		t.Errorf("the largest number gives %s, %v", reply, err)
	}
	if _, _, err := c.Apply(zraft.Command{Data: []byte("1")}); err == nil {
		t.Error("it counts on")
	}
	if reply, _, _ := c.Query([]byte("null")); string(reply) != "9223372036854775807" {
		t.Errorf("a refused command changes the sum to %s", reply)
	}
}

// As the backend grows, send each of its commands and queries here.
func TestReplicasAgreeAlsoAfterARestart(t *testing.T) {
	running, restarted := &counter{}, &counter{}
	if running.Init(nil) != nil || restarted.Init(nil) != nil {
		t.Fatal("it refuses its config")
	}
	for index := uint64(1); index <= 20; index++ {
		state := bytes.NewReader(snapshotOf(restarted))
		restarted = &counter{}
		if err := restarted.Restore(zraft.Origin{Version: version}, state); err != nil {
			t.Fatalf("it refuses its own snapshot: %v", err)
		}

		outcome := func(c *counter) string {
			reply := show(c.Apply(zraft.Command{Index: index, Data: encode(int64(index))}))
			answer := show(c.Query([]byte("null")))
			return fmt.Sprintf("reply %s, answer %s, snapshot %q", reply, answer, snapshotOf(c))
		}
		if want, got := outcome(running), outcome(restarted); got != want {
			t.Fatalf("replicas differ at command %d:\n%s\n%s\nThe usual causes are the order of a map, a field that "+
				"snapshots lack, and a global variable.", index, want, got)
		}
	}
}

func snapshotOf(c *counter) []byte {
	var snapshot bytes.Buffer
	c.Snapshot(&snapshot)
	return snapshot.Bytes()
}

func show(reply []byte, keys []string, err error) string {
	return fmt.Sprintf("%q %q %v", reply, keys, err)
}
