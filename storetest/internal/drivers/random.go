package drivers

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// followTheModel mixes random writes and reads in transactions. It uses few tables, so that the writes meet each other's rows.
func (s *driverSession) followTheModel() {
	const rounds, steps, tables = 15, 8, 4
	s.suspect("a write or a read is wrong after other writes of the same rows, or a transaction does not see its own writes")
	random := suite.NewRand(suite.NewSeed(s), 0)
	models := s.emptyModels()
	random.Shuffle(len(models), func(i, j int) { models[i], models[j] = models[j], models[i] })
	models = models[:tables]
	for range rounds {
		committed := slices.Clone(models)
		seed := random.Uint64() // a body that runs again does the same
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			random := suite.NewRand(seed, 0)
			for i, m := range committed {
				models[i] = m.Clone()
			}
			for range steps {
				m := models[random.IntN(tables)]
				if err := writeAtRandom(ctx, tx, m, random); err != nil {
					return err
				}
				if random.IntN(2) == 0 { // else a driver can send the write together with the next one
					continue
				}
				if err := m.checkRead(ctx, tx, randomRead(m, true, random)); err != nil {
					return err
				}
			}
			return nil
		})
		for _, m := range models {
			s.compare(m, randomRead(m, false, random))
		}
	}
	for _, m := range models {
		s.compareTable(m)
	}
}

func randomRead(m *TableModel, mayLock bool, random *rand.Rand) *driver.Read {
	indexes := KeyAndIndexes(m.table)
	for {
		k, x := readKinds[random.IntN(len(readKinds))], indexes[random.IntN(len(indexes))]
		r := k.read(m, x, random.IntN(len(IndexOrder(m.table, x))+1), random)
		if r != nil && (mayLock || !k.locks) {
			return r
		}
	}
}

// writeAtRandom makes a change that the table allows, in the transaction and in the model.
func writeAtRandom(ctx context.Context, tx driver.Tx, m *TableModel, random *rand.Rand) error {
	t := m.table
	if random.IntN(12) == 0 {
		return m.checkDeleteAll(ctx, tx, commonRow(t, random)[:1+random.IntN(t.Key)])
	}
	indexed, plain := updatableColumns(t)
	changes := []*driver.Change{{Kind: driver.Insert, Table: t}, {Kind: driver.Put, Table: t}, {Kind: driver.Delete, Table: t}}
	for _, set := range [][]int{indexed, plain} {
		if len(set) > 0 {
			changes = append(changes, &driver.Change{Kind: driver.Update, Table: t, Set: set})
		}
	}
	change := changes[random.IntN(len(changes))]

	// The rows of one statement can be written in any order. So each must be allowed before and after the others, and have its own key.
	before := m.Clone()
	var rows [][]any
	for range 1 + random.IntN(6) {
		row := commonRow(t, random)
		exists := m.Stored(row) != nil
		switch {
		case slices.ContainsFunc(rows, func(other []any) bool { return IsSameRow(other[:t.Key], row[:t.Key]) }):
		case change.Kind == driver.Insert && exists, change.Kind == driver.Update && !exists:
		case before.Allows(row) && m.Allows(row):
			rows = append(rows, row)
			m.Apply(changeWrite(change, [][]any{row}))
		}
	}
	return tx.Write(ctx, changeWrite(change, rows))
}
