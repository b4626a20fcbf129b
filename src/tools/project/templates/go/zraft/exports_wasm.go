package zraft

import (
	"io"
	"runtime"
	"runtime/debug"
	"strings"
	"unsafe"
)

// These are the exports of wit/zraft.wit in the canonical ABI of components, where a pointer has 32 bits and Go's have
// 64. Lists and strings are an address and a length, and all results are made of words of 32 bits.

// Ends endless recursion at the same depth on every machine. At the limit of the host's stack, it depends on the
// processor.
func init() { debug.SetMaxStack(8 << 20) }

// Before a call the host asks for memory, in which it writes the arguments. Go's runtime must not run then: its garbage
// collector reads the clock, and imports are forbidden at that time. So this memory is an array, and each call copies
// its arguments. It has room for a command of 1 MiB, the largest argument.
var arguments [1<<20 + 64<<10]byte
var argumentsUsed uintptr

//go:wasmexport cabi_realloc
//go:nosplit
func allocate(_ unsafe.Pointer, _, align, size uint32) unsafe.Pointer {
	return take(arguments[:], &argumentsUsed, align, size)
}

// WASI's first preview, for which Go compiles, is translated by an adapter. It asks for memory before Go's runtime has
// started, and keeps it.
var adapter [192 << 10]byte
var adapterUsed uintptr

//go:wasmexport cabi_realloc_adapter
//go:nosplit
func allocateForAdapter(_ unsafe.Pointer, _, align, size uint32) unsafe.Pointer {
	return take(adapter[:], &adapterUsed, align, size)
}

//go:nosplit
func take(memory []byte, used *uintptr, align, size uint32) unsafe.Pointer {
	base := unsafe.Pointer(unsafe.SliceData(memory))
	start := *used + -(uintptr(base)+*used)&uintptr(align-1)
	end := start + uintptr(size)
	if end > uintptr(len(memory)) {
		// The host ends the instance, because no memory is there.
		return unsafe.Add(nil, -1)
	}
	*used = end
	return unsafe.Add(base, start)
}

// What the last call has returned. The host reads it before the next call.
var returned []unsafe.Pointer

func begin() {
	argumentsUsed = 0
	returned = nil
}

//go:wasmexport zraft:backend/machine@0.1.0#version
func version() unsafe.Pointer {
	begin()
	return result(text(machine.Version()))
}

//go:wasmexport zraft:backend/machine@0.1.0#init
func initialize(config, length uint32) unsafe.Pointer {
	begin()
	return done(machine.Init(data(config, length)))
}

//go:wasmexport zraft:backend/machine@0.1.0#apply
func apply(list, length uint32) unsafe.Pointer {
	begin()
	type command struct {
		index, timeMs uint64
		isEphemeral   bool
		session       uint64
		data, length  uint32
	}
	var outcomes []uint32
	for _, from := range unsafe.Slice((*command)(pointer(list)), length) {
		to := Command{Index: from.index, TimeMs: from.timeMs, Data: data(from.data, from.length)}
		if from.isEphemeral {
			to.Session = from.session
		}
		outcomes = append(outcomes, answer(machine.Apply(to))...)
	}
	return result(address(unsafe.Pointer(unsafe.SliceData(outcomes))), length)
}

//go:wasmexport zraft:backend/machine@0.1.0#query
func query(request, length uint32) unsafe.Pointer {
	begin()
	return result(answer(machine.Query(data(request, length)))...)
}

//go:wasmexport zraft:backend/machine@0.1.0#expire-session
func expireSession(index, timeMs, session uint64) unsafe.Pointer {
	begin()
	return result(keys(machine.ExpireSession(index, timeMs, session)))
}

// What is left of the snapshots that the host reads, by numbers that it gives back.
var readers = map[uint32]*pieces{}
var lastReader uint32

//go:wasmimport [export]zraft:backend/machine@0.1.0 [resource-new]snapshot-reader
func newReader(number uint32) (handle uint32)

//go:wasmexport zraft:backend/machine@0.1.0#snapshot
func snapshot() (handle uint32) {
	begin()
	// Garbage would take the memory that the snapshot needs.
	runtime.GC()
	lastReader++
	readers[lastReader] = &pieces{}
	machine.Snapshot(readers[lastReader])
	return newReader(lastReader)
}

//go:wasmexport zraft:backend/machine@0.1.0#[method]snapshot-reader.next
func next(reader, maxBytes uint32) unsafe.Pointer {
	begin()
	chunk := readers[reader].take(int(maxBytes))
	if len(chunk) == 0 {
		return result(0, 0, 0)
	}
	address, length := bytes(chunk)
	return result(1, address, length)
}

//go:wasmexport zraft:backend/machine@0.1.0#[dtor]snapshot-reader
func dropReader(reader uint32) { delete(readers, reader) }

// The snapshot that an instance is restored from, once and before all other calls.
var origin Origin
var restored pieces

//go:wasmimport [export]zraft:backend/machine@0.1.0 [resource-new]snapshot-writer
func newWriter(number uint32) (handle uint32)

//go:wasmexport zraft:backend/machine@0.1.0#restore
func restore(version, versionLength, config, configLength, isMigration, migration, migrationLength uint32) unsafe.Pointer {
	begin()
	origin = Origin{Version: string(data(version, versionLength)), Config: data(config, configLength)}
	if isMigration != 0 {
		origin.Migration = data(migration, migrationLength)
	}
	return result(0, newWriter(0), 0)
}

//go:wasmexport zraft:backend/machine@0.1.0#[method]snapshot-writer.write
func write(writer, chunk, length uint32) unsafe.Pointer {
	begin()
	restored.Write(data(chunk, length))
	return done(nil)
}

//go:wasmexport zraft:backend/machine@0.1.0#[static]snapshot-writer.finish
func finish(writer uint32) unsafe.Pointer {
	begin()
	return done(machine.Restore(origin, &restored))
}

// A snapshot in pieces: a single slice would leave several times its size as garbage while it grows.
type pieces [][]byte

const pieceBytes = 64 << 10

func (p *pieces) Write(data []byte) (int, error) {
	for rest := data; len(rest) > 0; {
		last := len(*p) - 1
		if last < 0 || len((*p)[last]) == pieceBytes {
			*p = append(*p, make([]byte, 0, pieceBytes))
			last++
		}
		length := min(len(rest), pieceBytes-len((*p)[last]))
		(*p)[last] = append((*p)[last], rest[:length]...)
		rest = rest[length:]
	}
	return len(data), nil
}

func (p *pieces) Read(to []byte) (int, error) {
	if len(*p) == 0 {
		return 0, io.EOF
	}
	return copy(to, p.take(len(to))), nil
}

// take removes and returns the next bytes of the first piece, or none at the end.
func (p *pieces) take(maxBytes int) []byte {
	if len(*p) == 0 {
		return nil
	}
	first := (*p)[0]
	length := min(len(first), maxBytes)
	(*p)[0] = first[length:]
	if length == len(first) {
		(*p)[0] = nil
		*p = (*p)[1:]
	}
	return first[:length]
}

// data copies an argument. It is never nil.
func data(address, length uint32) []byte {
	return append([]byte{}, unsafe.Slice((*byte)(pointer(address)), length)...)
}

func pointer(address uint32) unsafe.Pointer { return unsafe.Add(nil, address) }

// address returns where something is that the host reads after the call, and keeps it until then.
func address(of unsafe.Pointer) uint32 {
	returned = append(returned, of)
	return uint32(uintptr(of))
}

func bytes(data []byte) (at, length uint32) {
	return address(unsafe.Pointer(unsafe.SliceData(data))), uint32(len(data))
}

func text(text string) (at, length uint32) {
	return address(unsafe.Pointer(unsafe.StringData(text))), uint32(len(text))
}

func keys(keys []string) (at, length uint32) {
	var words []uint32
	for _, key := range keys {
		at, length := text(key)
		words = append(words, at, length)
	}
	return address(unsafe.Pointer(unsafe.SliceData(words))), uint32(len(keys))
}

func answer(reply []byte, about []string, err error) []uint32 {
	isError, at, length := uint32(0), uint32(0), uint32(0)
	if err != nil {
		isError = 1
		at, length = reason(err)
	} else {
		at, length = bytes(reply)
	}
	list, count := keys(about)
	return []uint32{isError, at, length, list, count}
}

func done(err error) unsafe.Pointer {
	if err == nil {
		return result(0, 0, 0)
	}
	at, length := reason(err)
	return result(1, at, length)
}

// reason returns an error's text, which must be UTF-8.
func reason(err error) (at, length uint32) {
	return text(strings.ToValidUTF8(err.Error(), "\uFFFD"))
}

func result(words ...uint32) unsafe.Pointer {
	first := unsafe.Pointer(unsafe.SliceData(words))
	address(first)
	return first
}
