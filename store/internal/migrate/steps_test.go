package migrate

import (
	"fmt"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStepsAreSortedByNumber(t *testing.T) {
	for _, format := range []string{"migrations/%d_a_step.sql", "migrations/%04d_a_step.sql"} {
		files := fstest.MapFS{}
		oldest := map[int]int{}
		var want []Step
		for version := 1; version <= 12; version++ {
			step := Step{Version: version, Name: "a_step", OldestLibrary: (version + 1) / 2, SQL: fmt.Sprint("SELECT ", version)}
			files[fmt.Sprintf(format, version)] = &fstest.MapFile{Data: []byte(step.SQL)}
			oldest[version] = step.OldestLibrary
			want = append(want, step)
		}
		steps, err := Load(files, oldest)
		require.NoError(t, err)
		assert.Equal(t, want, steps)
	}
}

func TestWrongNumbersAreRefused(t *testing.T) {
	for want, names := range map[string][]string{
		"in the place of number 2":     {"1_a", "3_c"},
		"in the place of number 3":     {"1_a", "2_b", "02_c"},
		"does not begin with a number": {"1_a", "b"},
		"no entry in oldestLibrary":    {"1_a", "2_b", "3_c", "4_d"},
		"3 entries for 2 migrations":   {"1_a", "2_b"},
	} {
		files := fstest.MapFS{}
		for _, name := range names {
			files["migrations/"+name+".sql"] = &fstest.MapFile{}
		}
		_, err := Load(files, map[int]int{1: 1, 2: 1, 3: 1})
		assert.ErrorContains(t, err, want)
	}
}
