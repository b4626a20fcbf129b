// Package zraft has the contract of backends, wit/zraft.wit, as a Go interface.
package zraft

import "io"

// Machine is a replicated state machine. It may keep the byte slices that it gets. To refuse a request, it returns an
// error; a panic ends the instance.
type Machine interface {
	// Version names the format of this backend's snapshots, for upgrades.
	Version() string
	// Init initializes the state of a new cluster.
	Init(config []byte) error
	// Apply applies a committed command. The keys whose data has changed fire triggers. After an error the state must
	// be as it was before.
	Apply(command Command) (reply []byte, changed []string, err error)
	// Query answers from the current state, and names the keys on which the reply depends. It must not change the
	// state.
	Query(request []byte) (reply []byte, watched []string, err error)
	// ExpireSession removes the ephemeral data of a session that ends at this log index, and returns the changed keys.
	ExpireSession(index, timeMs, session uint64) (changed []string)
	// Snapshot writes the whole state, which never fails. Equal states must give equal bytes, so sort the keys of maps:
	// their order is random.
	Snapshot(to io.Writer)
	// Restore replaces the state by a snapshot. It is called on a new instance instead of Init.
	Restore(origin Origin, snapshot io.Reader) error
}

// Command is a committed command.
type Command struct {
	// Index is the command's log index. It grows with every command, with gaps.
	Index uint64
	// TimeMs is the time in milliseconds since the Unix epoch, set by the leader. It never goes back.
	TimeMs uint64
	// Session is 0, or for an ephemeral command the session with which the data that it writes must be removed.
	Session uint64
	// Data comes from the client.
	Data []byte
}

// Origin is the origin of a snapshot.
type Origin struct {
	// Version is what Version returned in the backend that wrote the snapshot.
	Version string
	// Config is the config of the cluster.
	Config []byte
	// Migration is the operator's migration argument, which may be empty. Nil unless a running cluster is upgraded.
	Migration []byte
}

var machine Machine

// Export makes this the machine that the component exports. Call it in an init function.
func Export(exported Machine) { machine = exported }
