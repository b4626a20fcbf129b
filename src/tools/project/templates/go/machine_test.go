package main

import (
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
