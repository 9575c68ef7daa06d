package schema

import (
	"encoding/json"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestActsAreTheSameWithAndWithoutReflection(t *testing.T) {
	for _, acts := range []OccurrenceActs{{ClaimedAt: 1_767_000_000_123_456}, {ClaimedAt: math.MinInt64}, {ClaimedAt: 1, Uncounted: 2}, {EarlierAttempts: 3}} {
		row := OccurrenceRow{Acts: acts.encode()}
		var reflected OccurrenceActs
		require.NoError(t, json.Unmarshal(row.Acts, &reflected))
		assert.Equal(t, acts, reflected)
		assert.Equal(t, acts, row.DecodeActs())
	}
	reordered := OccurrenceRow{Acts: []byte(`{"ClaimedAt":1,"Uncounted":2}`)}
	assert.Equal(t, OccurrenceActs{ClaimedAt: 1, Uncounted: 2}, reordered.DecodeActs())
}

// emptyActs are the fields that release 0.11 writes into the JSON of every job.
const emptyActs = `"Retried":{"Operator":"","Reason":"","At":"0001-01-01T00:00:00Z"},` +
	`"Cancelled":{"Operator":"","Reason":"","At":"0001-01-01T00:00:00Z"}`

func TestActsOmitEmptyFields(t *testing.T) {
	short := OccurrenceRow{Acts: OccurrenceActs{Wait: "sleeping"}.encode()}
	assert.Equal(t, `{"Wait":"sleeping"}`, string(short.Acts))

	long := OccurrenceRow{Acts: []byte(`{` + emptyActs + `,"Wait":"sleeping"}`)}
	assert.Equal(t, short.Acts, long.DecodeActs().encode())
	assert.True(t, short.HasSameActs(&long))
	assert.False(t, long.HasSameActs(&OccurrenceRow{}))
}

// On Postgres, the view jobs finds a retry by this text.
func TestActOfARetryBeginsWithItsOperator(t *testing.T) {
	var acts OccurrenceActs
	acts.Retried.Operator = "ann"
	assert.Contains(t, string(acts.encode()), `"Retried":{"Operator":"ann"`)
}

// Each job pays for this, once when it is claimed and once when it is completed.
func TestTimeOfAClaimCostsOneAllocation(t *testing.T) {
	var row OccurrenceRow
	assert.LessOrEqual(t, testing.AllocsPerRun(10, func() {
		row.Acts = OccurrenceActs{ClaimedAt: 1_767_000_000_123_456}.encode()
		row.DecodeActs()
	}), 1.0)
}
