package projection

import (
	"context"
)

// maxStepBytes is the size of the facts at which a runner saves its steps.
const maxStepBytes = 2 * MaxCheckpointBytes

// projectPages is [Projection.project] for an owner that has pages.
func (p *Projection) projectPages(ctx context.Context, progress Progress, fence uint64, facts FactFunc) error {
	head := progress.Head
	save := SaveCheckpoint{Projection: p.name, Owner: head.Owner, From: progress.Checkpoint.Through, Fence: fence}
	size := 0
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
			through = r.Position
		}
		if through < head.Position && len(save.Steps) < recordsPerSave && size < maxStepBytes {
			continue
		}
		if err := p.store.SaveCheckpoint(ctx, save); err != nil {
			return err
		}
		save.From = through
		save.Steps = nil
		size = 0
	}
	return nil
}

// readThrough returns a position that the projection has reached. Unless exact is set, it reads no entities of a large owner.
func readThrough(ctx context.Context, s Store, name, owner string, exact bool) (uint64, error) {
	progress, err := s.ReadProgress(ctx, ReadProgress{Projection: name, Owner: owner, SkipPages: !exact})
	return progress.Checkpoint.Through, err
}
