package projection

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
)

// PageStore changes large checkpoints in parts. Every backend implements it. With a store that doesn't, a projection
// rewrites all entities of an owner whenever it saves.
//
// The store decides when it splits a checkpoint into pages. [Store.ReadProgress] returns the same either way.
type PageStore interface {
	// ReadPagedProgress returns an owner's head and how far its pages are, both from one consistent read. It reads no
	// entities. If the owner does not exist, the error is a [*durable.UnknownOwnerError].
	ReadPagedProgress(ctx context.Context, req ReadProgress) (PagedProgress, error)

	// SaveSteps applies steps to the checkpoint of an owner, as [proof.Project] does: all of them, or none. If the
	// checkpoint has pages, it usually reads and writes only those of the steps' entities.
	//
	// If the first step does not follow the checkpoint or its pages, the error is a [*CheckpointConflictError]. If a step
	// can't be applied, it is a [*proof.ProjectionError]. The other errors are those of [Store.SaveCheckpoint].
	SaveSteps(ctx context.Context, req SaveSteps) error
}

// PagedProgress is the result of [PageStore.ReadPagedProgress].
type PagedProgress struct {
	Head durable.Head

	// Through is the last position that the pages include, or 0 if there are none. The checkpoint can be further,
	// after a process of release 1c69713 has run the projection.
	Through uint64
}

// SaveSteps is the request of [PageStore.SaveSteps].
type SaveSteps struct {
	Projection string
	Owner      string
	Steps      []proof.Step // at least one, in the order of their positions
	Fence      uint64       // see [SaveCheckpoint].Fence
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r SaveSteps) Check() error {
	if err := (ReadProgress{Projection: r.Projection, Owner: r.Owner}).Check(); err != nil {
		return err
	}
	if len(r.Steps) == 0 || r.Steps[0].Position == 0 {
		return &countersign.MalformedError{Field: "steps", Reason: "are missing, or begin at position 0"}
	}
	if err := countersign.CheckInteger("position", r.Steps[0].Position); err != nil {
		return err
	}
	return countersign.CheckInteger("fence", r.Fence)
}

// maxStepBytes is the size of the facts at which a runner saves its steps.
const maxStepBytes = 2 * MaxCheckpointBytes

// projectPages is [Projection.project] for an owner that has pages.
func (p *Projection) projectPages(ctx context.Context, pages PageStore, progress PagedProgress, fence uint64, facts FactFunc) error {
	head := progress.Head
	if head.Erased {
		return p.forgetPages(ctx, head, fence)
	}
	save := SaveSteps{Projection: p.name, Owner: head.Owner, Fence: fence}
	size := 0
	for through := progress.Through; through < head.Position; {
		records, err := next(ctx, p.store, head, through)
		if err != nil {
			return err
		}
		for _, r := range records {
			step, err := stepOf(head.Owner, r, facts)
			if err != nil {
				return err
			}
			if step.Fact != nil {
				fact := *step.Fact // the function may return the same pointer again
				step.Fact = &fact
				size += len(fact.EntityID) + len(fact.Value)
			}
			save.Steps = append(save.Steps, step)
			through = r.Position
		}
		if through < head.Position && len(save.Steps) < recordsPerSave && size < maxStepBytes {
			continue
		}
		if err := pages.SaveSteps(ctx, save); err != nil {
			return err
		}
		save.Steps = nil
		size = 0
	}
	return nil
}

// forgetPages deletes the pages that release 1c69713 has left when it erased the owner.
func (p *Projection) forgetPages(ctx context.Context, head durable.Head, fence uint64) error {
	current, err := Read(ctx, p.store, p.name, head.Owner)
	if err != nil {
		return err
	}
	erased := proof.Checkpoint{Through: head.Position}
	return p.store.SaveCheckpoint(ctx, SaveCheckpoint{Projection: p.name, Owner: head.Owner, From: current.Through, Checkpoint: erased, Fence: fence})
}

// readPagedProgress returns the zero value if the store has no pages.
func readPagedProgress(ctx context.Context, s Store, name, owner string) (PagedProgress, error) {
	pages, ok := s.(PageStore)
	if !ok {
		return PagedProgress{}, nil
	}
	return pages.ReadPagedProgress(ctx, ReadProgress{Projection: name, Owner: owner})
}

// readThrough returns a position that the projection has reached. Unless exact is set, it reads no entities of a large owner.
func readThrough(ctx context.Context, s Store, name, owner string, exact bool) (uint64, error) {
	if !exact {
		paged, err := readPagedProgress(ctx, s, name, owner)
		if err != nil || paged.Through > 0 && !paged.Head.Erased {
			return paged.Through, err
		}
	}
	c, err := Read(ctx, s, name, owner)
	return c.Through, err
}
