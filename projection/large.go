package projection

import (
	"context"
	"time"
)

// maxStepBytes is the size of the facts at which a runner saves its steps.
const maxStepBytes = 2 * MaxCheckpointBytes

// stepBytes is about the memory of a step without its texts. It counts towards maxStepBytes.
const stepBytes = 64

const (
	recordsPerSave = 10_000          // the minimum between two saves on the way through a long history
	maxUnsavedTime = 5 * time.Second // well below the time limit of a delivery, so that a slow one still makes progress
)

// isSaveDue reports whether to save on the way through a long history. A save can rewrite all entities, so saves at
// fixed intervals would take quadratic time. Instead, the position doubles between two saves.
func isSaveDue(saved, through uint64, savedAt time.Time) bool {
	unsaved := through - saved
	return unsaved >= recordsPerSave && (unsaved >= saved || time.Since(savedAt) >= maxUnsavedTime)
}

// projectLarge is [Projection.project] for an owner whose checkpoint the store has split: see [Progress].Paged.
func (p *Projection) projectLarge(ctx context.Context, progress Progress, fence uint64, facts FactFunc) error {
	head := progress.Head
	save := SaveCheckpoint{Projection: p.name, Owner: head.Owner, From: progress.Checkpoint.Through, Fence: fence}
	size := 0
	savedAt := time.Now()
	for through := save.From; through < head.Position; {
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
			size += stepBytes
			through = r.Position
		}
		if through < head.Position && !isSaveDue(save.From, through, savedAt) && size < maxStepBytes {
			continue
		}
		if err := p.store.SaveCheckpoint(ctx, save); err != nil {
			return err
		}
		save.From = through
		save.Steps = nil
		size = 0
		savedAt = time.Now()
	}
	return nil
}

// readThrough returns a position that the projection has reached. Unless exact is set, it reads no entities of a large owner.
func readThrough(ctx context.Context, s Store, name, owner string, exact bool) (uint64, error) {
	progress, err := s.ReadProgress(ctx, ReadProgress{Projection: name, Owner: owner, SkipPages: !exact})
	return progress.Checkpoint.Through, err
}
