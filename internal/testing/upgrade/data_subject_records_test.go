//go:build unix

package upgrade

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// dataSubjects leaves a job that has a data subject, and has inherited a tenant.
func (f *filling) dataSubjects() {
	label := datasubject.Label{Subject: datasubject.Hash("customer-7"), Tenant: datasubject.HashTenant(namespace.EventStore, namespace.Name)}
	options := occurrence.RecordOptions{Scope: countersign.Application("with data subjects"), ID: "1"}
	_, err := occurrence.Define[int]("remind", occurrence.JobOptions{}).Record(datasubject.With(f.ctx, label), f.db, 1, &options)
	require.NoError(f, err)
}

// eraseDataSubject erases the job of dataSubjects, and the row of newJob.
func eraseDataSubject(t *testing.T, db processes.Database) {
	outcome, err := ops.EraseDataSubject(t.Context(), db, ops.Decision{Operator: "ann", Reason: "asked"}, "customer-7", nil)
	require.NoError(t, err)
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 2, UnfinishedJobs: 2}, outcome.Erased)
}
