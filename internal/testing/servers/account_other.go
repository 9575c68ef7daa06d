//go:build !unix

package servers

import (
	"context"
	"errors"
	"os"
	"syscall"
)

// Systems without Unix process groups and accounts: only the process itself is killed.

type account struct{ uid, gid int }

func serverAccount() (*account, error) { return nil, nil }

func (a *account) apply(attr *syscall.SysProcAttr) *syscall.SysProcAttr { return attr }

func inGroup(syscall.Signal) *syscall.SysProcAttr { return nil }

func childrenOf(int) []*os.Process { return nil }

func signalGroup(p *os.Process, _ syscall.Signal) error { return p.Kill() }

func waitForParentExit(ctx context.Context) { <-ctx.Done() }

func (*process) freeze() error { return errors.ErrUnsupported }

func (*process) thaw() error { return errors.ErrUnsupported }
