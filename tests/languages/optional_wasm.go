// Uses the optional interfaces, with the signatures in docs/reference/backend-sdk.md. A timer emits one event.
//
// The file belongs in a project's directory zraft/, whose helpers it needs.

package zraft

import "unsafe"

const (
	readersUsers = 1
	levelInfo    = 1
)

//go:wasmimport zraft:backend/events@0.1.0 emit
func Emit(index uint64, stream, data string)

//go:wasmimport zraft:backend/events@0.1.0 keep
func Keep(index uint64)

//go:wasmimport zraft:backend/logging@0.1.0 log
func Log(level uint32, message string)

//go:wasmimport zraft:backend/context@0.1.0 user
func user(result unsafe.Pointer)

// User returns the name of the caller, if that is a user.
func User() (name string, isUser bool) {
	var found struct {
		isSome     bool
		at, length uint32
	}
	// The host writes the name to the memory for arguments.
	used := argumentsUsed
	user(unsafe.Pointer(&found))
	argumentsUsed = used
	return string(data(found.at, found.length)), found.isSome
}

// A real backend must write this to its snapshots too, or a restored replica would differ from the others.
var deadline = struct {
	isSome bool
	timeMs uint64
}{true, 1}

//go:wasmexport zraft:backend/streams@0.1.0#declare
func declare() unsafe.Pointer {
	begin()
	name, length := text("bells")
	return result(address(result(name, length, readersUsers)), 1)
}

//go:wasmexport zraft:backend/timers@0.1.0#next
func nextDeadline() unsafe.Pointer {
	return unsafe.Pointer(&deadline)
}

//go:wasmexport zraft:backend/timers@0.1.0#due
func due(index, timeMs uint64) unsafe.Pointer {
	begin()
	if _, isUser := User(); !isUser {
		Log(levelInfo, "ringing")
		Emit(index, "bells", "rung")
		Keep(index)
	}
	deadline.isSome = false
	return result(keys(nil))
}
