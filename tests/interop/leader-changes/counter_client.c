/* A counter on Apache's C client. counters.py describes the protocol.
 * Usage: counter_client SESSION_TIMEOUT_MS NAME ADDRESS */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <zookeeper/zookeeper.h>

static atomic_int connected, stopping, acknowledged, errors, state_changes, events;
static char path[100];

static void on_event(zhandle_t *zk, int type, int state, const char *node, void *context) {
    if (type == ZOO_CHANGED_EVENT) {
        events++;
    } else if (!connected && state == ZOO_CONNECTED_STATE) {
        connected = 1;
    } else {
        state_changes++;
    }
}

static void *increment(void *zk) {
    while (!stopping) {
        struct Stat stat;
        usleep(5000);
        int code = zoo_exists(zk, path, 1, &stat);
        if (code == ZOK) code = zoo_set2(zk, path, "x", 1, -1, &stat);
        if (code != ZOK) {
            errors++;
            fprintf(stderr, "%s: %s\n", path, zerror(code));
        } else if (stat.version != ++acknowledged) {
            errors++;
            fprintf(stderr, "%s: write %d produced version %d\n", path, acknowledged, stat.version);
        }
    }
    return NULL;
}

int main(int argc, char **argv) {
    char command[20];
    pthread_t writer;
    if (argc != 4) return 2;
    snprintf(path, sizeof path, "/counters/%s", argv[2]);
    zoo_set_debug_level(ZOO_LOG_LEVEL_WARN);
    zhandle_t *zk = zookeeper_init(argv[3], on_event, atoi(argv[1]), NULL, NULL, 0);
    if (!zk) return 1;
    while (!connected) usleep(10000);
    while (fgets(command, sizeof command, stdin)) {
        if (!strcmp(command, "start\n") && pthread_create(&writer, NULL, increment, zk)) return 1;
        if (!strcmp(command, "stop\n")) {
            stopping = 1;
            pthread_join(writer, NULL);
        }
        printf("%s %d %d %d %d 0\n", argv[2], acknowledged, errors, state_changes, events);
        fflush(stdout);
    }
    return 0;
}
