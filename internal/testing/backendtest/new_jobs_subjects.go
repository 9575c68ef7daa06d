package backendtest

import (
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// insertWithDataSubjects erases a row that has become a job, one that has become a dead letter, and one that nobody has taken.
func (n NewJobs) insertWithDataSubjects(t *testing.T) {
	const insert = "INSERT INTO {table} (kind, payload, data_subject) VALUES "
	strict := trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{{ID: "of a person", Schema: []byte(`{"type":"string"}`)}}}
	_, err := n.Store.RegisterTriggers(t.Context(), strict)
	require.NoError(t, err)
	n.Exec(t, insert+`('of a person', '"taken"', 42), ('of a person', '0', '42'), ('of a person', '"other"', '420')`)
	refused := n.Take(t)
	require.Len(t, refused, 1)
	for _, header := range refused[0].Content.Headers {
		assert.NotEqual(t, "42", string(header.Value), "only a hash is stored")
	}
	n.Exec(t, insert+`('of a person', '"pending"', '42')`)
	_, err = n.SQL.ExecContext(t.Context(), n.in(insert+`('of a person', '""', '`+strings.Repeat("x", 513)+`')`))
	require.ErrorContains(t, err, "data_subject_has_at_most_512_bytes")

	outcome, err := ops.EraseDataSubject(t.Context(), n.Store, ops.Decision{Operator: "ann", Reason: "asked"}, "42", nil)

	require.NoError(t, err)
	assert.True(t, outcome.IsComplete)
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 2, UnfinishedJobs: 2, DeadLetters: 1}, outcome.Erased)
	n.Take(t)
	var waiting []string
	for _, job := range n.Jobs(t, "of a person") {
		if job.State == occurrence.Waiting {
			waiting = append(waiting, string(job.Payload))
		}
	}
	assert.Equal(t, []string{`"other"`}, waiting)
}
