package durable

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/untyped"
	"github.com/countersign/countersign/internal/valid"
)

// CheckpointOptions make a [Host] store the states of owners now and then. A host that has not cached an owner then
// applies only the events after its checkpoint. The zero value is useful. Owners in [Snapshot] mode need no checkpoints,
// and get none.
//
// The history stays the authority. A host ignores a checkpoint, and applies all events, if it is damaged, if it doesn't end
// with the history's record at its position, or if it was made with other versions, types or another Version.
//
// A state is saved only if decoding gives it back exactly, with its unexported fields, and if no two of its parts share
// memory. Otherwise the host logs a warning, and works without a checkpoint. The state must not point to variables
// outside of it: a decoded state points to copies.
type CheckpointOptions struct {
	// Every is how many events an owner gets between two checkpoints. The default is 100. Each checkpoint encodes,
	// decodes and writes the whole state, so choose more for states of many megabytes.
	Every int

	// Version names the behaviour of Initial, Apply and Upcast.
	//
	// With 0, a checkpoint is used only by the executable that has made it, so no change of your code can meet an old
	// state. After a deployment, each owner's history is applied once more.
	//
	// With another number, checkpoints outlive deployments, and different programs share them. Then you must change the
	// number whenever the same events give another state. As a safety net, the host also compares the state after the
	// owner's first 100 events, or Every if that is less.
	Version uint32

	// Codec encodes the state: Encode and Decode get a pointer to it. The default is the machine's first codec.
	Codec Codec

	// Logger gets a warning, once for each host, if a state can't be saved. The default is [slog.Default].
	Logger *slog.Logger
}

const (
	defaultCheckpointEvery = 100
	maxSampleEvents        = DefaultPageLimit // they come with the head of the owner
)

// checkpoints is what a host needs for its checkpoints.
type checkpoints struct {
	store     StateStore
	codec     stateCodec
	every     uint64
	logger    *slog.Logger
	hasWarned atomic.Bool
}

// newCheckpoints returns nil if the machine needs none. The machine must be valid, with its defaults filled in.
func newCheckpoints(s Store, m *untypedMachine, o CheckpointOptions) (*checkpoints, error) {
	malformed := func(reason string) error {
		return &countersign.MalformedError{Field: "host option Checkpoints", Reason: reason}
	}
	store, hasStates := s.(StateStore)
	switch {
	case o.Every < 0:
		return nil, malformed("has a negative Every")
	case (o.Codec.Encode == nil) != (o.Codec.Decode == nil):
		return nil, malformed("has a codec with only one of Encode and Decode")
	case m.mode == Snapshot:
		return nil, nil
	case !hasStates:
		return nil, malformed("needs a store that implements durable.StateStore: " + port.Remedy(s))
	}
	every := uint64(cmp.Or(o.Every, defaultCheckpointEvery)) //nolint:gosec // it is not negative
	return &checkpoints{store: store, codec: newStateCodec(m, o), every: every, logger: logging.Redacted(o.Logger)}, nil
}

func (c *checkpoints) warn(ctx context.Context, owner string, err error) {
	if ctx.Err() == nil && c.hasWarned.CompareAndSwap(false, true) {
		c.logger.WarnContext(ctx, "durable: the state of an owner can't be saved as a checkpoint", "owner", owner, "error", err)
	}
}

// errOwnerMoved says that the checkpoint is past the image, so that a commit on the image would be a conflict.
var errOwnerMoved = errors.New("durable: the owner has moved since it was loaded")

// A stateRequest says what the caller of [untypedHost.stateAt] is able to do.
type stateRequest struct {
	mayReload bool // it loads the owner again after errOwnerMoved
	maySave   bool // it saves a checkpoint that is due
}

// stateAt returns the owner's state at the image's position, like fold. cached can be nil.
//
// When a checkpoint is due, the state is computed anew from the last one. A cached state is not saved, because a mistake
// in it would stay for ever: Decide may have changed it, or a backup may have been restored under it.
func (h *untypedHost) stateAt(ctx context.Context, auth Grant, cached *cachedState, img Image, req stateRequest) (*cachedState, error) {
	if h.checkpoints == nil || img.Position < h.checkpoints.every || cached != nil && img.Position < cached.checkpointDue {
		if cached == nil {
			cached = h.initial(auth)
		}
		cached.isUnfinished = false
		return h.fold(ctx, cached, img)
	}
	rest := img // with the records that follow known
	if cached != nil {
		rest.History = nil
	}
	known, err := h.foldSample(ctx, auth, &rest)
	if err != nil {
		return cached, err
	}
	sample, sampleErr := digestState(known.state)
	var resumed *cachedState
	if sampleErr == nil {
		resumed, err = h.resume(ctx, auth, sample, &rest)
	}
	if err != nil && (req.mayReload || !errors.Is(err, errOwnerMoved)) {
		return cached, err
	}
	switch {
	case cached != nil && cached.isUnfinished && (resumed == nil || resumed.position < cached.position):
		known = cached
		rest = img
	case resumed != nil:
		known = resumed
		known.checkpointDue = resumed.position + h.checkpoints.every
		if cached != nil {
			known.refoldedAt = cached.refoldedAt
		}
	case cached != nil && img.Position < 2*cached.refoldedAt:
		// The state can't be saved, or another version replaces the checkpoints. Don't apply the whole history each time.
		cached.checkpointDue = img.Position + h.checkpoints.every
		return h.fold(ctx, cached, img)
	default:
		known.refoldedAt = img.Position
	}
	known, err = h.fold(ctx, known, rest)
	known.isUnfinished = err != nil
	if err == nil && req.maySave && known.position >= known.checkpointDue {
		h.prepareCheckpoint(ctx, known, sample, sampleErr)
	}
	return known, err
}

func (h *untypedHost) initial(auth Grant) *cachedState {
	return &cachedState{auth: auth, state: h.machine.initial()}
}

// foldSample returns the state after the owner's first events, and takes them from the image. The image's records must
// begin at position 1.
func (h *untypedHost) foldSample(ctx context.Context, auth Grant, img *Image) (*cachedState, error) {
	first := *img
	first.Position = min(h.checkpoints.every, maxSampleEvents)
	first.History = img.History[:min(uint64(len(img.History)), first.Position)]
	img.History = img.History[len(first.History):]
	return h.fold(ctx, h.initial(auth), first)
}

// resume returns the state of the owner's checkpoint, and gives the image the next records. Without a checkpoint that fits,
// it returns nil and leaves the image.
func (h *untypedHost) resume(ctx context.Context, auth Grant, sample [sha256.Size]byte, img *Image) (*cachedState, error) {
	saved, err := h.checkpoints.store.ReadStateCheckpoint(ctx, auth.Owner)
	if err != nil {
		return nil, nil //nolint:nilerr // if the store is gone, the next read says so
	}
	known, err := h.checkpoints.codec.decode(auth, saved, sample)
	if err != nil {
		return nil, nil //nolint:nilerr // the history gives the same state
	}
	if known.position > img.Position {
		return nil, errOwnerMoved
	}
	rest := *img
	limit := min(img.Position-known.before(), foldPage)
	rest.History, err = h.store.ReadHistory(ctx, ReadHistory{Owner: auth.Owner, After: known.before(), Limit: int(limit)})
	if err != nil || !known.continues(&rest) {
		return nil, err
	}
	*img = rest
	return known, nil
}

// prepareCheckpoint encodes a state before Decide sees it. It is saved after the commit.
func (h *untypedHost) prepareCheckpoint(ctx context.Context, known *cachedState, sample [sha256.Size]byte, err error) {
	known.checkpointDue = known.position + h.checkpoints.every
	var saved StateCheckpoint
	if err == nil {
		saved, err = h.checkpoints.codec.encode(known, sample)
	}
	if err != nil {
		h.checkpoints.warn(ctx, known.auth.Owner, err)
		return
	}
	known.unsaved = &saved
	known.size = len(saved.Data)
}

// saveCheckpoint saves the checkpoint that a call of Handle has prepared. handleErr is the call's error. A failure does not
// change the call's result.
func (h *untypedHost) saveCheckpoint(ctx context.Context, known *cachedState, handleErr error) {
	if known == nil || known.unsaved == nil {
		return
	}
	saved := *known.unsaved
	known.unsaved = nil
	// Without a commit, a transaction of the caller has not locked the owner, and must not begin to.
	isDecided := is[*RefusalError](handleErr) || is[*NotYetError](handleErr)
	if handleErr != nil && (!isDecided || !h.isDurable()) {
		return
	}
	err := h.checkpoints.store.SaveStateCheckpoint(ctx, saved)
	if err != nil && !errors.Is(err, countersign.ErrRetryable) && !errors.Is(err, countersign.ErrUnknownOutcome) {
		h.checkpoints.warn(ctx, saved.Owner, err)
	}
}

// MaxStateBytes is the greatest size of the data of a [StateCheckpoint].
const MaxStateBytes = 12 << 20

// StateStore keeps one [StateCheckpoint] for each owner, for hosts with [HostOptions].Checkpoints. Every backend
// implements it, and so do its transactions. Closing an owner deletes its checkpoint.
//
// If the owner does not exist, both methods return an [*UnknownOwnerError].
type StateStore interface {
	// ReadStateCheckpoint returns the checkpoint of an owner. Its position is never past the owner's. If there is none,
	// the result has position 0 and no data.
	ReadStateCheckpoint(ctx context.Context, owner string) (StateCheckpoint, error)

	// SaveStateCheckpoint replaces the checkpoint of an owner. One with position 0 deletes it. Nothing is stored for an
	// owner that is closed. If the owner has not reached the position, the error is a [*PositionConflictError].
	// After an [*UnknownOutcomeError], you can repeat the request.
	SaveStateCheckpoint(ctx context.Context, c StateCheckpoint) error
}

// A StateCheckpoint is the state of an owner after the events up to a position. It only saves time: a [Host] gives the
// same results without it.
type StateCheckpoint struct {
	Owner    string
	Position uint64
	Data     []byte // in a format of the host; at most [MaxStateBytes]
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the checkpoint is malformed.
func (c StateCheckpoint) Check() error {
	if err := CheckOwner(c.Owner); err != nil {
		return err
	}
	if n := len(c.Data); n > MaxStateBytes {
		return &countersign.LimitError{Field: "state checkpoint", Unit: "bytes", Limit: MaxStateBytes, Actual: int64(n)}
	}
	if c.Position == 0 && len(c.Data) > 0 {
		return &countersign.MalformedError{Field: "state checkpoint", Reason: "has data, and no position"}
	}
	return valid.Integer("position", c.Position)
}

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
