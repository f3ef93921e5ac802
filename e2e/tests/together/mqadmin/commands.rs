//! Declares the arguments and the expected output of each command.

use flotilla_e2e::mqadmin::End;

/// What a command means here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// What it means for RocketMQ.
    Same,
    /// That, but for what the note says.
    Differs,
    /// Nothing: it is refused.
    NotApplicable,
}

/// One run of a command.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// Its arguments.
    pub words: &'static str,
    /// What it prints, among other things.
    pub prints: &'static [&'static str],
    /// How it may end.
    pub end: &'static [End],
    /// When it is interrupted, if it does not end by itself.
    pub seconds: Option<u64>,
    /// Whether only the newest version of the tool has this command or option.
    pub needs_newest: bool,
}

/// A command of the tool.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Its name.
    pub name: &'static str,
    /// What it means here.
    pub meaning: Meaning,
    /// What is to be known.
    pub note: &'static str,
    /// How it is run.
    pub calls: &'static [Call],
}

const DONE: &[End] = &[End::Done];
const FAILED: &[End] = &[End::Failed];
const RUNNING: &[End] = &[End::Running];
const ANY: &[End] = &[End::Done, End::Running];

const fn call(words: &'static str, prints: &'static [&'static str], end: &'static [End]) -> Call {
    Call {
        words,
        prints,
        end,
        seconds: None,
        needs_newest: false,
    }
}

const fn within(seconds: u64, call: Call) -> Call {
    Call {
        seconds: Some(seconds),
        ..call
    }
}

const fn newest(call: Call) -> Call {
    Call {
        needs_newest: true,
        ..call
    }
}

const fn same(name: &'static str, note: &'static str, calls: &'static [Call]) -> Command {
    Command {
        name,
        meaning: Meaning::Same,
        note,
        calls,
    }
}

const fn differs(name: &'static str, note: &'static str, calls: &'static [Call]) -> Command {
    Command {
        name,
        meaning: Meaning::Differs,
        note,
        calls,
    }
}

const fn none(name: &'static str, note: &'static str, calls: &'static [Call]) -> Command {
    Command {
        name,
        meaning: Meaning::NotApplicable,
        note,
        calls,
    }
}

/// Of users.
const NO_PASSWORDS: &str = "passwords are never returned";

/// What the official exporter reads: without one of them it shows nothing of a broker.
const RUNTIME_INFORMATION: &[&str] = &[
    "bootTimestamp",
    "brokerVersion",
    "brokerVersionDesc",
    "commitLogDirCapacity",
    "commitLogDiskRatio",
    "commitLogMaxOffset",
    "commitLogMinOffset",
    "consumeQueueDiskRatio",
    "dispatchBehindBytes",
    "dispatchMaxBuffer",
    "earliestMessageTimeStamp",
    "getFoundTps",
    "getMessageEntireTimeMax",
    "getMissTps",
    "getTotalTps",
    "getTransferredTps",
    "msgGetTotalTodayMorning",
    "msgGetTotalTodayNow",
    "msgGetTotalYesterdayMorning",
    "msgPutTotalTodayMorning",
    "msgPutTotalTodayNow",
    "msgPutTotalYesterdayMorning",
    "pageCacheLockTimeMills",
    "pullThreadPoolQueueCapacity",
    "pullThreadPoolQueueHeadWaitTimeMills",
    "pullThreadPoolQueueSize",
    "putLatency99",
    "putLatency999",
    "putMessageAverageSize",
    "putMessageDistributeTime",
    "putMessageEntireTimeMax",
    "putMessageSizeTotal",
    "putMessageTimesTotal",
    "putTps",
    "queryThreadPoolQueueCapacity",
    "queryThreadPoolQueueHeadWaitTimeMills",
    "queryThreadPoolQueueSize",
    "remainHowManyDataToFlush",
    "remainTransientStoreBufferNumbs",
    "runtime",
    "sendThreadPoolQueueCapacity",
    "sendThreadPoolQueueHeadWaitTimeMills",
    "sendThreadPoolQueueSize",
    "startAcceptSendRequestTimeStamp",
];

/// All of them, in the order in which they are run.
pub const COMMANDS: &[Command] = &[
    differs(
        "updateTopic",
        "`-b` applies to the whole cluster; the larger of the two queue numbers is taken, for reading and writing; the number only grows",
        &[
            call(
                "-c {cluster} -t Made -r 3 -w 3",
                &["create topic to {broker} success"],
                DONE,
            ),
            call(
                "-c {cluster} -t Ordered -r 2 -w 2 -o true",
                &["set cluster orderConf"],
                DONE,
            ),
            newest(call("-c {cluster} -t Chat -a +message.type=LITE", &["success"], DONE)),
        ],
    ),
    differs(
        "updateTopicList",
        "`-b` applies to the whole cluster",
        &[call(
            "-c {cluster} -f {home}/topics.json",
            &["submit batch of topic config to {broker} success"],
            DONE,
        )],
    ),
    differs(
        "updateTopicPerm",
        "`-b` applies to the whole cluster",
        &[call(
            "-c {cluster} -t Made -p 4",
            &["update topic perm from 6 to 4"],
            DONE,
        )],
    ),
    differs(
        "updateSubGroup",
        "`-b` applies to the whole cluster; `-m` (`consumeFromMinEnable`) is stored and shown and has no effect, as in RocketMQ",
        &[
            call(
                "-c {cluster} -g MadeGroup -r 5",
                &["create subscription group to {broker} success"],
                DONE,
            ),
            newest(call(
                "-c {cluster} -g Phones --attributes +lite.bind.topic=Chat",
                &["success"],
                DONE,
            )),
        ],
    ),
    differs(
        "updateSubGroupList",
        "`-b` applies to the whole cluster",
        &[call(
            "-c {cluster} -f {home}/groups.json",
            &["submit batch of subscription group config to {broker} success"],
            DONE,
        )],
    ),
    same(
        "topicRoute",
        "shows the queues at the caller's home node",
        &[call("-t Orders", &["\"brokerName\":\"{cluster}-all\""], DONE)],
    ),
    same("topicStatus", "", &[call("-t Orders", &["{cluster}-all"], DONE)]),
    same("topicClusterList", "", &[call("-t Orders", &["{cluster}"], DONE)]),
    same(
        "topicList",
        "",
        &[
            call("", &["Orders", "Made", "Listed", "%RETRY%Billing"], DONE),
            call("-c", &["Orders", "Billing"], DONE),
        ],
    ),
    differs(
        "clusterList",
        "timer and page cache statistics show 0",
        &[
            call("", &["{cluster}-all", "V5_3_3"], DONE),
            call("-m", &["{cluster}-all"], DONE),
        ],
    ),
    differs(
        "brokerStatus",
        "thread pool queues and page cache statistics do not exist and show 0",
        &[
            call("-b {broker}", RUNTIME_INFORMATION, DONE),
            call("-c {cluster}", &["{broker}"], DONE),
        ],
    ),
    same(
        "getBrokerConfig",
        "shows the settings of the process under the names that RocketMQ has for them, and a few of its own",
        &[
            call("-b {broker}", &["brokerClusterName", "{cluster}"], DONE),
            call("-c {cluster}", &["fileReservedTime"], DONE),
        ],
    ),
    none(
        "updateBrokerConfig",
        "",
        &[call("-b {broker} -k fileReservedTime -v 3", &[], FAILED)],
    ),
    same(
        "brokerConsumeStats",
        "reports the queues that the node leads",
        &[call("-b {broker}", &["#Topic"], DONE)],
    ),
    same(
        "getConsumerConfig",
        "",
        &[call("-g MadeGroup", &["retryMaxTimes", "5"], DONE)],
    ),
    differs(
        "queryMsgById",
        "tracks a message as consumed only if `<cluster>-all` was the same node when it was sent; `queryMsgByUniqueKey` always does",
        &[
            call(
                "-t Orders -i {id}",
                &["order-39", "{id}", "{offset}", "trackType=CONSUMED,"],
                DONE,
            ),
            call("-t Orders -i {id} -g Billing -d {consumer}", &["CR_SUCCESS"], DONE),
        ],
    ),
    same(
        "queryMsgByKey",
        "",
        &[
            call("-t Orders -k order-39", &["{key}"], DONE),
            newest(call("-t Orders -k paid -p T", &["{key}"], DONE)),
        ],
    ),
    same(
        "queryMsgByUniqueKey",
        "",
        &[call("-t Orders -i {key}", &["order-39"], DONE)],
    ),
    same(
        "queryMsgByOffset",
        "",
        &[call(
            "-t Orders -b {cluster}-all -i {queue} -o {offset}",
            &["order-39"],
            DONE,
        )],
    ),
    same("printMsg", "", &[call("-t Orders", &["{key}"], DONE)]),
    same(
        "printMsgByQueue",
        "",
        &[call("-t Orders -a {cluster}-all -i {queue} -p true", &["{key}"], DONE)],
    ),
    same(
        "consumeMessage",
        "",
        &[call("-t Orders -b {cluster}-all -i {queue} -c 50", &["{key}"], DONE)],
    ),
    same(
        "sendMessage",
        "",
        &[
            call("-t Orders -p hello", &["SEND_OK"], DONE),
            call("-t Orders -p traced -k traced -m true", &["SEND_OK"], DONE),
        ],
    ),
    same(
        "queryMsgTraceById",
        "the trace topic is created on first use; tracing is enabled in the clients",
        &[call("-i {key}", &["Shop"], DONE)],
    ),
    differs(
        "sendMsgStatus",
        "the topic it sends to is named like the broker and must be created first",
        &[call("-b Orders -c 3", &["SEND_OK"], DONE)],
    ),
    same("checkMsgSendRT", "", &[call("-t Orders -a 3", &["Avg RT"], DONE)]),
    differs(
        "clusterRT",
        "never ends, as in the original; the topic it sends to is named like the broker",
        &[within(15, call("-c {cluster} -a 2 -i 1", &["{cluster}-all"], RUNNING))],
    ),
    differs(
        "queryCq",
        "messages that a group filters out are not marked; positions are not byte offsets",
        &[call("-t Orders -q {queue} -i 0 -c 3", &["idx: 0", "physicSize"], DONE)],
    ),
    same(
        "consumerConnection",
        "",
        &[call("-g Billing", &["{consumer}", "Orders"], DONE)],
    ),
    same(
        "consumerProgress",
        "",
        &[
            call("-g Billing", &["Orders", "Diff Total: 0"], DONE),
            call("-g Billing -s true", &["{cluster}-all"], DONE),
            call("", &["Billing", "Watching", "BROADCASTING"], DONE),
        ],
    ),
    same(
        "consumerStatus",
        "",
        &[
            call("-g Billing", &["{consumer}", "Same subscription"], DONE),
            call(
                "-g Billing -i {consumer} -s",
                &["#Consumer Properties#", "#Consumer jstack#"],
                DONE,
            ),
        ],
    ),
    same(
        "cloneGroupOffset",
        "",
        &[call(
            "-s Billing -d MadeGroup -t Orders",
            &["clone group offset success"],
            DONE,
        )],
    ),
    same(
        "resetOffsetByTime",
        "clustering groups are reset where their offsets are stored, whether they are online or not; broadcasting groups are notified over their connections",
        &[
            call("-g Billing -t Orders -s 0", &["{cluster}-all"], DONE),
            call(
                "-g Billing -t Orders -s now -b {broker} -q 0 -o 3",
                &["reset consumer offset to 3"],
                DONE,
            ),
        ],
    ),
    same(
        "skipAccumulatedMessage",
        "",
        &[call("-g Billing -t Orders", &["{cluster}-all"], DONE)],
    ),
    same(
        "statsAll",
        "counts since each node started",
        &[call("-t Orders", &["Orders", "Billing"], DONE)],
    ),
    same(
        "allocateMQ",
        "",
        &[call("-t Orders -i 10.0.0.1,10.0.0.2", &["10.0.0.1"], DONE)],
    ),
    same(
        "producerConnection",
        "",
        &[call("-g Shop -t Orders", &["scene-producer"], DONE)],
    ),
    same("producer", "", &[call("-b {broker}", &["Shop"], DONE)]),
    same("updateKvConfig", "", &[call("-s ns -k k -v v", &["success"], DONE)]),
    same("deleteKvConfig", "", &[call("-s ns -k k", &["success"], DONE)]),
    same(
        "updateOrderConf",
        "routes do not use the entry, as in RocketMQ without `orderMessageEnable`",
        &[
            call("-t Ordered -m get", &["{cluster}-all:2"], DONE),
            call("-t Orders -m put -v b:4", &["success"], DONE),
            call("-t Orders -m get", &["orderConf=[b:4]"], DONE),
            call("-t Orders -m delete", &["success"], DONE),
            call("-t Orders -m get", &["No config item"], FAILED),
        ],
    ),
    none("wipeWritePerm", "", &[call("-b n1", &[], DONE)]),
    none("addWritePerm", "", &[call("-b n1", &[], DONE)]),
    differs(
        "cleanExpiredCQ",
        "succeeds at once: index entries are removed with their messages",
        &[call("-b {broker}", &["success"], DONE)],
    ),
    differs(
        "cleanUnusedTopic",
        "succeeds at once: a deleted topic leaves nothing behind",
        &[call("-b {broker}", &["success"], DONE)],
    ),
    differs(
        "deleteExpiredCommitLog",
        "succeeds at once: retention runs continuously",
        &[call("-b {broker}", &["success"], DONE)],
    ),
    differs(
        "getNamesrvConfig",
        "shows the few settings that a process has as a name server",
        &[call("", &["listenPort"], DONE)],
    ),
    none("updateNamesrvConfig", "", &[call("-k a -v b", &[], FAILED)]),
    same(
        "exportMetadata",
        "",
        &[call("-c {cluster} -f {home}", &["success"], DONE)],
    ),
    same(
        "exportConfigs",
        "",
        &[call("-c {cluster} -f {home}", &["success"], DONE)],
    ),
    same(
        "exportMetrics",
        "",
        &[call("-c {cluster} -f {home}", &["success"], DONE)],
    ),
    none(
        "exportMetadataInRocksDB",
        "it reads files of RocketMQ on the machine it runs on, and does not contact a cluster",
        &[call("-p {home} -t topics", &["RocksDB load error"], DONE)],
    ),
    none(
        "rocksDBConfigToJson",
        "it reads files of RocketMQ on the machine it runs on, and does not contact a cluster",
        // Without the files, 5.3.3 throws, and 5.5.1 prints an error and returns.
        &[call("-t topics -p {home}", &[], &[End::Failed, End::Done])],
    ),
    none(
        "dumpCompactionLog",
        "it reads files of RocketMQ on the machine it runs on, and does not contact a cluster",
        &[call("-f {home}/none", &["not exist"], FAILED)],
    ),
    none(
        "checkRocksdbCqWriteProgress",
        "",
        &[call("-c {cluster} -n {namesrv} -t Orders", &[], FAILED)],
    ),
    none("exportPopRecord", "", &[call("-c {cluster} -d true", &[], DONE)]),
    none(
        "switchTimerEngine",
        "",
        &[newest(call("-b {broker} -e R", &[], FAILED))],
    ),
    differs(
        "getBrokerLiteInfo",
        "light queues are not counted, so their number shows -1",
        &[newest(call("-b {broker} -d", &["RocksDB", "Phones"], DONE))],
    ),
    differs(
        "getParentTopicInfo",
        "counts up to 10,000 light queues; every broker shows the whole topic",
        &[newest(call("-p Chat", &["[Phones]"], DONE))],
    ),
    differs(
        "getLiteTopicInfo",
        "offsets have gaps, and no time is shown",
        &[newest(call("-p Chat -l a", &["{cluster}-all"], DONE))],
    ),
    differs(
        "getLiteClientInfo",
        "no times are shown",
        &[newest(call(
            "-p Chat -g Phones -c {consumer}",
            &["{cluster}-all"],
            DONE,
        ))],
    ),
    differs(
        "getLiteGroupInfo",
        "covers the first 10,000 light queues, and shows no lag by time",
        &[newest(call("-p Chat -g Phones", &["Total Lag Count: 0"], DONE))],
    ),
    differs(
        "triggerLiteDispatch",
        "applies to all clients of the consumer group",
        &[newest(call("-p Chat -g Phones", &["dispatched"], DONE))],
    ),
    none("haStatus", "", &[call("-c {cluster}", &[], FAILED)]),
    none("getBrokerEpoch", "", &[call("-c {cluster}", &[], FAILED)]),
    none("getSyncStateSet", "", &[call("-a {broker} -b n1", &[], FAILED)]),
    none("getControllerMetaData", "", &[call("-a {broker}", &[], FAILED)]),
    none("getControllerConfig", "", &[call("-a {broker}", &[], FAILED)]),
    none(
        "updateControllerConfig",
        "",
        &[call("-a {broker} -k a -v b", &[], FAILED)],
    ),
    none(
        "electMaster",
        "",
        &[call("-a {broker} -b 1 -bn n1 -c {cluster}", &[], FAILED)],
    ),
    none(
        "cleanBrokerMetadata",
        "",
        &[call("-a {broker} -bn n1 -c {cluster}", &[], FAILED)],
    ),
    none("addBroker", "", &[call("-c {broker} -b /none", &[], FAILED)]),
    none(
        "removeBroker",
        "",
        &[call("-c {broker} -b {cluster}:n1:0", &[], FAILED)],
    ),
    none("resetMasterFlushOffset", "", &[call("-b {broker} -o 0", &[], FAILED)]),
    none("getColdDataFlowCtrInfo", "", &[call("-b {broker}", &[], FAILED)]),
    none(
        "updateColdDataFlowCtrGroupConfig",
        "",
        &[call("-b {broker} -g Billing -v 1", &[], FAILED)],
    ),
    none(
        "removeColdDataFlowCtrGroupConfig",
        "",
        &[call("-b {broker} -g Billing", &[], FAILED)],
    ),
    none(
        "setCommitLogReadAheadMode",
        "",
        &[call("-b {broker} -m 0", &[], FAILED)],
    ),
    differs(
        "updateStaticTopic",
        "creates an ordinary topic with that many queues, which keep their numbers and offsets wherever they move; fails for an existing topic, so add queues with `updateTopic`",
        &[
            call("-c {cluster} -t Static -qn 2", &["The new mapping data"], DONE),
            call(
                "-c {cluster} -t Static -qn 4",
                &["Mapping info should not be null"],
                FAILED,
            ),
        ],
    ),
    none(
        "remappingStaticTopic",
        "queues are not mapped to brokers; a queue is moved with `flotilla queue move` or POST /v1/topics/{topic}/queues/{n}/move",
        &[call(
            "-c {cluster} -t Orders",
            &["Mapping info should not be null"],
            FAILED,
        )],
    ),
    same(
        "createUser",
        "",
        &[call(
            "-c {cluster} -u app -p password",
            &["create user to", "success"],
            DONE,
        )],
    ),
    same(
        "updateUser",
        "",
        &[call(
            "-b {broker} -u app -s disable",
            &["update user to", "success"],
            DONE,
        )],
    ),
    differs(
        "getUser",
        NO_PASSWORDS,
        &[call("-b {broker} -u app", &["app", "null", "Normal", "disable"], DONE)],
    ),
    differs(
        "listUser",
        NO_PASSWORDS,
        &[call("-b {broker}", &["app", "null", "Normal"], DONE)],
    ),
    differs(
        "copyUser",
        "copies users from RocketMQ; from here it copies none that are new there, since passwords are never returned",
        &[call("-f {broker} -t {broker}", &["copy user of app", "success"], DONE)],
    ),
    same(
        "createAcl",
        "",
        &[call(
            "-c {cluster} -s User:app -r Topic:*,Group:Billing -a Pub,Sub -d Allow -i 10.0.0.0/8",
            &["create acl to", "success"],
            DONE,
        )],
    ),
    same(
        "updateAcl",
        "",
        &[call(
            "-b {broker} -s User:app -r Topic:* -a Pub -d Deny",
            &["update acl to", "success"],
            DONE,
        )],
    ),
    same(
        "getAcl",
        "",
        &[call(
            "-b {broker} -s User:app",
            &[
                "User:app",
                "Custom",
                "Topic:*",
                "Deny",
                "Group:Billing",
                "10.0.0.0/8",
                "Allow",
            ],
            DONE,
        )],
    ),
    same(
        "listAcl",
        "",
        &[call("-b {broker}", &["User:app", "Topic:*", "Deny"], DONE)],
    ),
    same(
        "copyAcl",
        "",
        &[call(
            "-f {broker} -t {broker}",
            &["copy acl of User:app", "success"],
            DONE,
        )],
    ),
    same(
        "deleteAcl",
        "`-r` also takes a comma-separated list, as in `createAcl`",
        &[call(
            "-c {cluster} -s User:app -r Topic:*,Group:Billing",
            &["delete acl to", "success"],
            DONE,
        )],
    ),
    same(
        "deleteUser",
        "",
        &[call("-c {cluster} -u app", &["delete user to", "success"], DONE)],
    ),
    differs(
        "deleteSubGroup",
        "`-b` applies to the whole cluster",
        &[call("-c {cluster} -g MadeGroup -r true", &["success"], DONE)],
    ),
    same(
        "deleteTopic",
        "",
        &[call(
            "-c {cluster} -t Made",
            &["delete topic [Made] from cluster [{cluster}] success"],
            DONE,
        )],
    ),
    differs(
        "setConsumeMode",
        "`-b` applies to the whole cluster",
        &[call("-c {cluster} -t Orders -g Billing -m POP", &["success"], DONE)],
    ),
    same(
        "startMonitoring",
        "runs until it is stopped",
        &[within(8, call("", &[], ANY))],
    ),
];
