package serverenv

import (
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

// An ending notes how a test would end.
type ending struct {
	testing.TB
	how string
}

func (e *ending) Skipf(string, ...any)  { e.how = "skipped"; runtime.Goexit() }
func (e *ending) Fatalf(string, ...any) { e.how = "failed"; runtime.Goexit() }

func endingWithout(t *testing.T, k Kind) string {
	t.Setenv(k.variable, "")
	e := &ending{TB: t}
	var test sync.WaitGroup
	test.Go(func() { k.Address(e) })
	test.Wait()
	return e.how
}

func TestRequiredServerIsNeverSkipped(t *testing.T) {
	for _, list := range []string{"mongo", "postgres,mongo", "postgres, mongodb", "Postgres MongoDB", `"mongo";pg`, "mongo\r\n"} {
		t.Setenv(RequireVariable, list)
		assert.NoError(t, CheckRequired(), list)
		assert.Equal(t, "failed", endingWithout(t, Mongo), list)
	}
	for _, list := range []string{"", "postgres", "postgresql, sqlite,", "none"} {
		t.Setenv(RequireVariable, list)
		assert.Equal(t, "skipped", endingWithout(t, Mongo), list)
	}
	for _, k := range []Kind{Postgres, Mongo, PgBouncer, Kafka, Kafka3, RabbitMQ, SQS} {
		t.Setenv(RequireVariable, k.name)
		assert.True(t, IsRequired(k.name), k.name)
		assert.Equal(t, k == Kafka, IsRequired(Kafka.name), k.name)
	}
}

func TestUnknownNameFailsOnlyTheTestsThatWouldBeSkipped(t *testing.T) {
	t.Setenv(RequireVariable, "postgres,mogno")
	assert.ErrorContains(t, CheckRequired(), `"mogno"`)
	assert.Equal(t, "failed", endingWithout(t, Mongo))
	t.Setenv(Postgres.variable, "an address")
	assert.Equal(t, "an address", Postgres.Address(t))
}
