package command

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"net/http"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/loopback"
	"github.com/countersign/countersign/ops/console"
)

// allowing adds the flags for the rights that the console's operator lacks by default.
func allowing(o *options, f *flag.FlagSet) {
	f.BoolVar(&o.allowErase, "allow-erase", false, "offer to erase the data of an id for good")
	f.BoolVar(&o.allowLimits, "allow-limits", false, "offer to change the concurrency and the rate limit of job kinds")
}

func serveConsole(ctx context.Context, c *call) (_ bool, err error) {
	if c.readOnly && (c.allowErase || c.allowLimits) {
		return false, c.misused("-read-only can't be combined with -allow-erase or -allow-limits")
	}
	if countersign.CheckIdentity("operator", c.operator) != nil {
		return false, c.misused("-operator must say who you are")
	}
	access := Write
	if c.readOnly {
		access = Read
	}
	db, err := c.open(ctx, access)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	operator := console.Operator{Name: c.operator, MayAct: !c.readOnly, MaySeePayloads: c.payload, MayErase: c.allowErase, MayChangeLimits: c.allowLimits}
	options := console.Options{
		Authenticate: func(*http.Request) (console.Operator, error) { return operator, nil }, // the server has checked the token and the host
		MaxAge:       time.Duration(c.maxAge),
		Logger:       c.logger(),
		Command:      c.program.Name,
	}
	if path := c.names.Path(c.database); path != "" {
		options.Title = filepath.Base(path)
	}
	pages, err := console.New(db, options)
	if err != nil {
		return false, err
	}
	server, err := loopback.Listen(ctx, c.listen)
	if err != nil {
		return false, err
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	c.note("Open this link. Whoever has it can use the console, until you end it with Ctrl-C.")
	if err := c.printResult(server.Link(), map[string]string{"link": server.Link()}); err != nil {
		return false, errors.Join(err, server.Close())
	}
	return false, server.Serve(ctx, pages)
}

func (c *call) logger() *slog.Logger {
	options := &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == "error" {
			return slog.String(a.Key, c.errorText(a.Value.String()))
		}
		return a
	}}
	if c.json {
		return slog.New(slog.NewJSONHandler(c.errs, options))
	}
	return slog.New(slog.NewTextHandler(c.errs, options))
}
