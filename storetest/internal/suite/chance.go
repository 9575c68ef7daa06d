package suite

import (
	"flag"
	"math/rand/v2"
	"strconv"

	_ "pgregory.net/rapid" // defines the flags -rapid.seed and -rapid.checks
)

// NewSeed returns the seed of a case, and logs it. It is random unless -rapid.seed is set.
func NewSeed(t T) uint64 {
	t.Helper()
	seed := numberFlag("rapid.seed")
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("to repeat the random choices, pass -rapid.seed=%d", seed)
	return seed
}

// NewRand returns one of the independent streams of a seed.
func NewRand(seed uint64, stream int) *rand.Rand {
	return rand.New(rand.NewPCG(seed, uint64(stream)))
}

// MostHistories returns the value of -rapid.checks, or a fifth of it with -short, as package rapid does.
func MostHistories() int {
	checks := int(numberFlag("rapid.checks"))
	if short := flag.Lookup("test.short"); short != nil && short.Value.String() == "true" {
		checks /= 5
	}
	return max(checks, 1)
}

// numberFlag returns the value of a flag of package rapid. A negative one counts as 0.
func numberFlag(name string) uint64 {
	n, _ := strconv.ParseUint(flag.Lookup(name).Value.String(), 10, 64)
	return n
}
