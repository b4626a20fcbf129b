// A replicated counter. A command is a number in JSON that is added to the sum, and the reply is the new sum.
//
// A query is `null`, and its reply is the sum. zraft runs the same commands in the same order on every replica, and all
// replicas must reach the same state. So use only the state and the arguments of the call. To refuse a command, return
// an error; a panic ends the instance. `go test` runs the tests in machine_test.go.
package main

import (
	"errors"
	"io"
	"strconv"

	"example.com/{{name}}/zraft"
)

// Names the format of the state in snapshots. Change it when an older snapshot would be misread.
const version = "counter 1"

// The sum: the whole state.
type counter struct{ sum int64 }

func init() { zraft.Export(&counter{}) }

// Go requires a main function, but it is never called.
func main() {}

func (c *counter) Version() string { return version }

func (c *counter) Init(config []byte) error {
	if len(config) > 0 {
		return errors.New("the counter takes no config")
	}
	return nil
}

func (c *counter) Apply(command zraft.Command) (reply []byte, changed []string, err error) {
	by, err := decode(command.Data)
	if err != nil {
		return nil, nil, errors.New("malformed command: it must be a whole number")
	}
	// A sum that is too large or too small wraps around.
	sum := c.sum + by
	if (sum > c.sum) != (by > 0) {
		return nil, nil, errors.New("the counter is full")
	}
	c.sum = sum
	return encode(c.sum), nil, nil
}

func (c *counter) Query(request []byte) (reply []byte, watched []string, err error) {
	if string(request) != "null" {
		return nil, nil, errors.New("malformed query: it must be null")
	}
	return encode(c.sum), nil, nil
}

func (c *counter) ExpireSession(index, timeMs, session uint64) (changed []string) {
	// The counter has no ephemeral data.
	return nil
}

func (c *counter) Snapshot(to io.Writer) {
	// Equal states must give equal bytes.
	to.Write(encode(c.sum))
}

func (c *counter) Restore(origin zraft.Origin, snapshot io.Reader) error {
	if origin.Version != version {
		return errors.New("the snapshot's format is '" + origin.Version + "' and this backend reads '" + version + "'")
	}
	data, _ := io.ReadAll(snapshot)
	sum, err := decode(data)
	if err != nil {
		return errors.New("the snapshot is not a number")
	}
	c.sum = sum
	return nil
}

func encode(number int64) []byte {
	return strconv.AppendInt(nil, number, 10)
}

func decode(data []byte) (int64, error) {
	return strconv.ParseInt(string(data), 10, 64)
}
