package main

import (
	"context"
	"errors"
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

func serveConsole(ctx context.Context, c *call) (_ bool, err error) {
	if countersign.CheckIdentity("operator", c.operator) != nil {
		return false, c.misused("-operator must say who you are")
	}
	access := writes
	if c.readOnly {
		access = reads
	}
	db, err := c.open(ctx, access)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, db.close()) }()
	operator := console.Operator{Name: c.operator, MayAct: !c.readOnly, MaySeePayloads: c.payload}
	options := console.Options{
		Authenticate: func(*http.Request) (console.Operator, error) { return operator, nil }, // the server has checked the token and the host
		MaxAge:       time.Duration(c.maxAge),
		Logger:       c.logger(),
	}
	if !isConnectionString(c.database) {
		options.Title = filepath.Base(filePath(c.database))
	}
	pages, err := console.New(db.backend, options)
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
	if c.json {
		return slog.New(slog.NewJSONHandler(c.errs, nil))
	}
	return slog.New(slog.NewTextHandler(c.errs, nil))
}
