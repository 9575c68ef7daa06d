package story

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// Read returns the story of one record: see ops.Show.
func Read(ctx context.Context, s record.Store, subject countersign.Subject, o model.ShowOptions) (model.Story, error) {
	v, err := record.NewView(ctx, s)
	if err != nil {
		return model.Story{}, err
	}
	c := newCollector(v)
	story, err := c.newTeller(o).readStory(ctx, subject)
	if err != nil {
		return model.Story{}, err
	}
	c.finish(&story, o)
	return story, nil
}
