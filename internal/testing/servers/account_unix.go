//go:build unix

package servers

import (
	"context"
	"errors"
	"os"
	"os/user"
	"strconv"
	"syscall"
	"time"
)

// An account is the system user that a program runs as. Nil means the user of this
// program.
type account struct{ uid, gid int }

// serverAccount returns an account for programs that refuse to run as root. It returns
// nil if this program does not run as root.
func serverAccount() (*account, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	var missing error
	for _, name := range []string{"postgres", "nobody"} {
		u, err := user.Lookup(name)
		if err != nil {
			missing = errors.Join(missing, err)
			continue
		}
		uid, uidErr := strconv.Atoi(u.Uid)
		gid, gidErr := strconv.Atoi(u.Gid)
		return &account{uid: uid, gid: gid}, errors.Join(uidErr, gidErr)
	}
	return nil, missing
}

func (a *account) apply(attr *syscall.SysProcAttr) *syscall.SysProcAttr {
	if a != nil {
		attr.Credential = &syscall.Credential{Uid: uint32(a.uid), Gid: uint32(a.gid)} //nolint:gosec // ids from the system
	}
	return attr
}

// signalGroup sends a signal to the process group whose leader is p.
func signalGroup(p *os.Process, s syscall.Signal) error { return syscall.Kill(-p.Pid, s) }

// waitForParentExit returns when the parent process has ended. It is needed because some
// parents, such as go run, do not forward SIGTERM.
func waitForParentExit(ctx context.Context) {
	parent := os.Getppid()
	look := time.NewTicker(250 * time.Millisecond)
	defer look.Stop()
	for os.Getppid() == parent {
		select {
		case <-look.C:
		case <-ctx.Done():
			return
		}
	}
}
