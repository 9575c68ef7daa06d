package occurrence_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPayloadKeepsEachNumberThatDoesNotOverflow(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	w := silentWorker(db)
	job := occurrence.Define[json.Number]("job", occurrence.JobOptions{})
	var got []json.Number
	job.Handle(w, func(_ context.Context, n json.Number, _ occurrence.Claimed) error {
		got = append(got, n)
		return nil
	})
	for _, text := range []string{"19123456789012345678", "19.989999999999998", "1e-5000", "0." + strings.Repeat("3", 5000)} {
		got = nil
		number := json.Number(text)
		_, err := job.Record(ctx, db, number, nil)
		require.NoError(t, err)
		_, err = job.RecordAll(ctx, db, []json.Number{number}, nil)
		require.NoError(t, err)
		countersigntest.Work(t, w)
		assert.Equal(t, []json.Number{number, number}, got)
	}
	_, err := job.Record(ctx, db, "1e309", nil)
	assert.ErrorAs(t, err, new(*occurrence.PayloadInvalidError))
}
