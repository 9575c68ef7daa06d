package durable

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"sync"

	"github.com/countersign/countersign/internal/untyped"
)

// A stateCodec makes the data of checkpoints, and reads those that this machine could have made. The data is:
//
//	seal    a hash of the machine's identity, the sample, the owner, the position, and the rest of the data
//	record  the sum of the record at the position
//	digest  of the state
//	state   as the user's codec encodes it
//
// The sample is the digest of the state after the owner's first events. It differs after most changes of Initial and Apply.
type stateCodec struct {
	stateType reflect.Type
	codec     Codec
	identity  []byte // of the machine
}

const (
	stateFormat    = "countersign/state-checkpoint/v1"
	stateHeadBytes = 3 * sha256.Size
)

var errStateChanges = errors.New("it is not the same after it was encoded and decoded: " +
	"look for unexported fields, interfaces, time zones, and empty maps or slices that become nil")

// newStateCodec returns the codec for a machine whose defaults are filled in.
func newStateCodec(m *untypedMachine, o CheckpointOptions) stateCodec {
	c := stateCodec{stateType: m.stateType, codec: o.Codec}
	if c.codec.Encode == nil {
		c.codec = m.codecs[0]
	}
	readable := slices.SortedFunc(maps.Keys(m.decoders()), func(a, b Version) int {
		return cmp.Or(cmp.Compare(a.Schema, b.Schema), cmp.Compare(a.Codec, b.Codec))
	})
	h := sha256.New()
	fmt.Fprintf(h, "%s %d %d %d;", stateFormat, o.Version, c.codec.Version, m.version)
	for _, v := range readable {
		fmt.Fprintf(h, "%d/%d;", v.Schema, v.Codec)
	}
	describeType(h, m.stateType, map[reflect.Type]bool{})
	describeType(h, m.eventType, map[reflect.Type]bool{})
	if o.Version == 0 {
		h.Write(programID())
	}
	c.identity = h.Sum(nil)
	return c
}

// programID returns a hash of the running executable. If that can't be read, the id is random, and no other process has it.
var programID = sync.OnceValue(func() []byte {
	file, err := openProgram()
	if err != nil {
		return []byte(rand.Text())
	}
	defer file.Close() //nolint:errcheck // it was only read
	h := sha256.New()
	if _, err := io.Copy(h, file); err != nil {
		return []byte(rand.Text())
	}
	return h.Sum(nil)
})

func openProgram() (*os.File, error) {
	file, err := os.Open("/proc/self/exe") // the running program, also if a deployment has replaced its file
	if err == nil {
		return file, nil
	}
	name, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return os.Open(name) //nolint:gosec // our own file
}

func (c stateCodec) seal(sample [sha256.Size]byte, saved StateCheckpoint) []byte {
	h := sha256.New()
	h.Write(c.identity)
	h.Write(sample[:])
	h.Write(binary.BigEndian.AppendUint64(appendText(nil, saved.Owner), saved.Position))
	h.Write(saved.Data[sha256.Size:])
	return h.Sum(nil)
}

// encode returns the checkpoint of a state, or an error unless decode gives back exactly this state.
func (c stateCodec) encode(known *cachedState, sample [sha256.Size]byte) (saved StateCheckpoint, err error) {
	defer recoverAs(&err)
	digest, err := digestState(known.state)
	if err != nil {
		return saved, err
	}
	encoded, err := c.codec.Encode(known.state)
	if err != nil {
		return saved, err
	}
	record := known.lastSum()
	saved = StateCheckpoint{Owner: known.auth.Owner, Position: known.position, Data: slices.Concat(make([]byte, sha256.Size), record[:], digest[:], encoded)}
	if err := saved.Check(); err != nil {
		return saved, err
	}
	copy(saved.Data, c.seal(sample, saved))
	_, err = c.decode(known.auth, saved, sample)
	return saved, err
}

var errForeignCheckpoint = errors.New("the checkpoint is missing, damaged, or of another machine")

// decode returns the state of a checkpoint. The caller must still compare its last record with the history.
func (c stateCodec) decode(auth Grant, saved StateCheckpoint, sample [sha256.Size]byte) (known *cachedState, err error) {
	defer recoverAs(&err)
	saved.Owner = auth.Owner
	if len(saved.Data) < stateHeadBytes || !bytes.HasPrefix(saved.Data, c.seal(sample, saved)) {
		return nil, errForeignCheckpoint
	}
	known = &cachedState{auth: auth, position: saved.Position, state: untyped.New(c.stateType), sum: [sha256.Size]byte(saved.Data[sha256.Size:]), size: len(saved.Data)}
	if err := c.codec.Decode(bytes.Clone(saved.Data[stateHeadBytes:]), known.state); err != nil {
		return nil, err
	}
	digest, err := digestState(known.state)
	if err != nil {
		return nil, err
	}
	if digest != [sha256.Size]byte(saved.Data[2*sha256.Size:]) {
		return nil, errStateChanges
	}
	return known, nil
}

// recoverAs makes an error of a panic. A codec that was written for events may panic when it gets a state.
func recoverAs(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("the codec panics: %v", p)
	}
}
