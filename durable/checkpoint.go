package durable

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/port"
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
