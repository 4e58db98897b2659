// Runs the backlog workloads of tests/bench/workloads with River. workloads.py describes the commands.
//
// Usage: river-peer HOST:PORT
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

const batchJobs = 1000

var (
	ctx = context.Background()
	// The default logger writes to standard output, which carries the replies.
	logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
)

type payload struct {
	Number  int    `json:"n"`
	Padding string `json:"p"`
}

func (payload) Kind() string { return "job" }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func prepare(pool *pgxpool.Pool) string {
	migrator := must(rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: logger}))
	must(migrator.Migrate(ctx, rivermigrate.DirectionUp, nil))
	must(pool.Exec(ctx, "analyze river_job"))
	return "ready"
}

func submit(pool *pgxpool.Pool, queue string, jobs, bytes int) int64 {
	client := must(river.NewClient(riverpgxv5.New(pool), &river.Config{Logger: logger}))
	padding, options, start := strings.Repeat("x", bytes), &river.InsertOpts{Queue: queue}, time.Now()
	for first := 0; first < jobs; first += batchJobs {
		batch := make([]river.InsertManyParams, min(batchJobs, jobs-first))
		for index := range batch {
			batch[index] = river.InsertManyParams{Args: payload{first + index, padding}, InsertOpts: options}
		}
		must(client.InsertManyFast(ctx, batch))
	}
	return time.Since(start).Microseconds()
}

func drain(pool *pgxpool.Pool, queue string, jobs, bytes, slots int, sleep time.Duration) string {
	var (
		mutex             sync.Mutex
		calls, once       int
		busy, first, last time.Duration
	)
	runs, ended, workers, start := make([]int, jobs), make(chan struct{}), river.NewWorkers(), time.Now()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, job *river.Job[payload]) error {
		var entered, left time.Duration
		if sleep > 0 {
			entered = time.Since(start)
			time.Sleep(sleep)
			left = time.Since(start)
		}
		mutex.Lock()
		defer mutex.Unlock()
		if calls == 0 || entered < first {
			first = entered
		}
		busy, last = busy+left-entered, max(last, left)
		if len(job.Args.Padding) == bytes {
			runs[job.Args.Number]++
		}
		if calls++; calls == jobs {
			close(ended)
		}
		return nil
	}))
	client := must(river.NewClient(riverpgxv5.New(pool), &river.Config{
		FetchCooldown: time.Millisecond,
		Logger:        logger,
		Queues:        map[string]river.QueueConfig{queue: {MaxWorkers: slots}},
		Workers:       workers,
	}))
	check(client.Start(ctx))
	<-ended
	check(client.Stop(ctx))
	elapsed := time.Since(start)
	for _, count := range runs {
		if count == 1 {
			once++
		}
	}
	return fmt.Sprint(once, elapsed.Microseconds(), busy.Microseconds(), (last - first).Microseconds())
}

func remove(pool *pgxpool.Pool) (unfinished int) {
	check(pool.QueryRow(ctx, "select count(*) from river_job where state <> 'completed'").Scan(&unfinished))
	must(pool.Exec(ctx, "truncate river_job"))
	return unfinished
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: river-peer HOST:PORT")
	}
	pool := must(pgxpool.New(ctx, "postgres://bench@"+os.Args[1]+"/postgres?sslmode=disable&pool_max_conns=10"))
	defer pool.Close()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Split(lines.Text(), " ")
		number := func(index int) int { return must(strconv.Atoi(words[index])) }
		switch words[0] {
		case "prepare":
			fmt.Println(prepare(pool))
		case "submit":
			fmt.Println(submit(pool, words[1], number(2), number(3)))
		case "drain":
			fmt.Println(drain(pool, words[1], number(2), number(3), number(4), time.Duration(number(5))*time.Millisecond))
		case "remove":
			fmt.Println(remove(pool))
		default:
			log.Fatal("unknown command: ", lines.Text())
		}
	}
}
