package engine_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A checkpointMeter counts the rows of checkpoints that are read and written, and their bytes.
type checkpointMeter struct {
	driver.Driver
	rows, bytes atomic.Int64
}

func (m *checkpointMeter) count(t *driver.Table, rows driver.Rows) {
	if strings.Contains(t.Name, "checkpoint") {
		m.rows.Add(int64(rows.Len()))
		m.bytes.Add(int64(driver.BytesOf(rows.Values...)))
	}
}

func (m *checkpointMeter) read(ctx context.Context, r driver.Reader, reads []*driver.Read) error {
	err := r.Read(ctx, reads...)
	for _, read := range reads {
		m.count(read.Table, read.Found)
	}
	return err
}

func (m *checkpointMeter) Read(ctx context.Context, reads ...*driver.Read) error {
	return m.read(ctx, m.Driver, reads)
}

func (m *checkpointMeter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return m.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, checkpointMeterTx{tx, m}) })
}

type checkpointMeterTx struct {
	driver.Tx
	meter *checkpointMeter
}

func (t checkpointMeterTx) Read(ctx context.Context, reads ...*driver.Read) error {
	return t.meter.read(ctx, t.Tx, reads)
}

func (t checkpointMeterTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		t.meter.count(w.Table, w.Rows)
	}
	return t.Tx.Write(ctx, writes...)
}

// A shelf is an owner each of whose events creates an entity of 100 bytes.
type shelf struct {
	*testing.T
	db       engine.Store
	position uint64
}

func shelfFacts(_ string, r durable.Record) (*proof.Fact, error) {
	return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprintf("%05d", r.Position), Value: strings.Repeat("v", 95)}, nil
}

// grow commits events, and projects them with a new runner.
func (s *shelf) grow(events int) {
	for ; events > 0; events -= durable.MaxCommitItems {
		payloads := make([]durable.Payload, min(events, durable.MaxCommitItems))
		for i := range payloads {
			payloads[i] = durable.Payload{SchemaVersion: 1, CodecVersion: 1}
		}
		c := durable.Commit{Owner: "shelf", Create: true, ExpectedPosition: s.position, Inbox: durable.Inbox{ID: fmt.Sprint(s.position)}, State: durable.Append(payloads...)}
		res, err := s.db.CommitOwner(s.Context(), c)
		require.NoError(s, err)
		s.position = res.Through
	}
	wrapped := adapter.Of(s.db) // so that each call is a public one
	require.NoError(s, projection.New(wrapped, "stock", shelfFacts, projection.Options{}).CatchUp(s.Context()))
}

func (s *shelf) requireHealthy() {
	report, err := projection.Reconcile(s.Context(), s.db, "stock", shelfFacts, "shelf")
	require.NoError(s, err)
	require.Equal(s, proof.Healthy, report.Health)
}

func TestOneEventCostsOnePage(t *testing.T) {
	meter := &checkpointMeter{Driver: engine.DriverOf(memory.New().Store)}
	s := &shelf{T: t, db: engine.New(meter, engine.Options{BusyTimeout: time.Minute})}
	const events = 20
	for _, entities := range []int{1_000, 10_000} {
		s.grow(entities - int(s.position))
		meter.rows.Store(0)
		meter.bytes.Store(0)
		for range events {
			s.grow(1)
			require.NoError(t, projection.Wait(t.Context(), s.db, "stock", "shelf", s.position))
		}
		assert.EqualValues(t, 6*events, meter.rows.Load(), "rows with %d entities", entities)
		assert.Less(t, meter.bytes.Load()/events, int64(6<<10), "bytes with %d entities", entities)
		s.requireHealthy()
	}
}

func TestPagesSurviveAnExport(t *testing.T) {
	s := &shelf{T: t, db: memory.New().Store}
	s.grow(200)
	s.grow(1)
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), s.db, &export))
	s.db = memory.New().Store
	require.NoError(t, storeadmin.Import(t.Context(), s.db, &export))
	s.requireHealthy()
	s.grow(1)
	s.requireHealthy()
}

func TestClosingAndErasureLeaveNoCheckpoints(t *testing.T) {
	s := &shelf{T: t, db: memory.New().Store}
	s.grow(200)
	state := durable.StateCheckpoint{Owner: "shelf", Position: 1, Data: []byte("state")}
	require.NoError(t, s.db.SaveStateCheckpoint(t.Context(), state))
	rows := func() (n int) {
		for _, table := range engine.Tables() {
			for _, err := range engine.Rows(t.Context(), s.db, table) {
				require.NoError(t, err)
				n += strings.Count(table.Name, "checkpoint")
			}
		}
		return n
	}
	before := rows()
	end := durable.EndOwner{Owner: "shelf", Operator: "ann", Reason: "asked"}
	_, err := s.db.CloseOwner(t.Context(), end)
	require.NoError(t, err)
	assert.Equal(t, before-1, rows())
	_, err = s.db.EraseOwner(t.Context(), end)
	require.NoError(t, err)
	require.NoError(t, s.db.SaveStateCheckpoint(t.Context(), state))
	assert.Zero(t, rows())
}

func TestNoProjectionHasTheNameOfStateCheckpoints(t *testing.T) {
	s := &shelf{T: t, db: memory.New().Store}
	s.grow(1)
	require.NoError(t, s.db.SaveStateCheckpoint(t.Context(), durable.StateCheckpoint{Owner: "shelf", Position: 1}))
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), s.db, &export))
	const name = "countersign:states"
	require.Contains(t, export.String(), name)
	assert.ErrorIs(t, projection.New(s.db, name, shelfFacts, projection.Options{}).CatchUp(t.Context()), countersign.ErrMalformed)
}
