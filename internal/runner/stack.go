package runner

// GrowStack gives a new goroutine the stack that a transaction or a job needs, in one step. Otherwise the runtime
// doubles it several times, which takes a tenth of the engine's time for one request. Pass 0.
//
//go:noinline
func GrowStack(i int) byte {
	var frame [10 << 10]byte
	return frame[i]
}
