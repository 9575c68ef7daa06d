package registry

import (
	"os"
	"path/filepath"
	"runtime/debug"

	"github.com/countersign/countersign/internal/buildinfo"
)

// An Origin says which program runs where. Empty fields are unknown.
type Origin struct {
	Program string // the same in all replicas
	Host    string
	PID     int
	Version string // of the program
	Library string // the version of this module
}

// OwnOrigin returns what the operating system and the build say about this process.
func OwnOrigin() Origin {
	o := Origin{PID: os.Getpid()}
	o.Host, _ = os.Hostname() // it stays unknown after an error
	if len(os.Args) > 0 {
		o.Program = filepath.Base(os.Args[0])
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		o.Version = buildinfo.Program(info)
		o.Library, _ = buildinfo.Library(info)
	}
	return o
}
