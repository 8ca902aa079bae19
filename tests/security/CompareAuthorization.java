import java.io.DataInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.Socket;
import java.net.SocketException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.function.Supplier;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;

import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.MessageUtil;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.ResponseHeader;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourceType;

/**
 * Sends the same requests as one user to several brokers, once with each single ACL and once without any, and prints
 * the responses whose error codes, names or authorized operations differ.
 *
 * <p>{@code CompareAuthorization all|some KAFKA CHRONIK}: the brokers are {@code host:port} with SASL_PLAINTEXT and
 * the users {@code admin} and {@code alice}, whose passwords are their names. {@code some} tries only four ACLs.
 */
public final class CompareAuthorization {
    private static final short UNSUPPORTED_VERSION = 35;
    private static final String TOPIC = "t-orders";
    private static final String DOOMED = "t-doomed";
    private static final String GROUP = "g-readers";
    private static final String SHARE_GROUP = "g-sharers";
    private static final String STREAMS_GROUP = "g-streams";
    /** A group id that has share state but no group. */
    private static final String STATE_GROUP = "g-state";
    private static final String ID = "x-payer";

    /** The response fields that are compared. */
    private static final Set<String> COMPARED_FIELDS = Set.of("errorCode", "topicConfigErrorCode", "partitionErrorCode", "name",
        "topic", "topicName", "groupId", "transactionalId", "resourceName", "key", "user", "partitionIndex",
        "topicAuthorizedOperations", "authorizedOperations", "clusterAuthorizedOperations", "acknowledgeErrorCode");

    /** The errors of a coordinator that is loading or unavailable. */
    private static final Set<Short> LOADING = Set.of((short) 14, (short) 15, (short) 16);

    private CompareAuthorization() { }

    /** An API, a request for the id that the topic has on a broker, and the request's version. */
    private record Case(ApiKeys api, Function<Uuid, ApiMessage> request, int version) {
        Case(ApiKeys api, int version, Supplier<ApiMessage> request) {
            this(api, topicId -> request.get(), version);
        }

        static Case withTopicId(ApiKeys api, int version, Function<Uuid, ApiMessage> request) {
            return new Case(api, request, version);
        }
    }

    /** The operation and resource that one ACL allows. */
    private record Acl(ResourceType type, String name, AclOperation operation) { }

    /** One user's connection to one broker. It reconnects if the broker has closed it. */
    private static final class Client {
        private final String address;
        private final String user;
        private Socket socket;

        Client(String address, String user) {
            this.address = address;
            this.user = user;
        }

        private void open() throws IOException {
            int colon = address.lastIndexOf(':');
            socket = new Socket(address.substring(0, colon), Integer.parseInt(address.substring(colon + 1)));
            socket.setTcpNoDelay(true);
            socket.setSoTimeout(60_000);
            exchange(ApiKeys.SASL_HANDSHAKE, 1, new SaslHandshakeRequestData().setMechanism("PLAIN"));
            byte[] token = ("\0" + user + "\0" + user).getBytes(StandardCharsets.UTF_8);
            var response = (SaslAuthenticateResponseData) exchange(ApiKeys.SASL_AUTHENTICATE, 2,
                new SaslAuthenticateRequestData().setAuthBytes(token));
            if (response.errorCode() != 0) {
                throw new IOException(user + " cannot authenticate at " + address + ": " + response.errorMessage());
            }
        }

        /** Returns the response, or null if the broker closes the connection instead. */
        ApiMessage call(ApiKeys api, int version, ApiMessage request) throws IOException {
            try {
                if (socket == null) {
                    open();
                }
                return exchange(api, version, request);
            } catch (EOFException | SocketException closed) {
                socket.close();
                socket = null;
                return null;
            }
        }

        private ApiMessage exchange(ApiKeys api, int number, ApiMessage request) throws IOException {
            short version = (short) number;
            RequestHeader header = new RequestHeader(api, version, "comparison", 7);
            ByteBuffer head = MessageUtil.toByteBufferAccessor(header.data(), header.headerVersion()).buffer();
            ByteBuffer body = MessageUtil.toByteBufferAccessor(request, version).buffer();
            ByteBuffer frame = ByteBuffer.allocate(4 + head.remaining() + body.remaining());
            frame.putInt(head.remaining() + body.remaining()).put(head).put(body);
            socket.getOutputStream().write(frame.array());
            var input = new DataInputStream(socket.getInputStream());
            byte[] payload = new byte[input.readInt()];
            input.readFully(payload);
            ByteBuffer buffer = ByteBuffer.wrap(payload);
            ResponseHeader.parse(buffer, api.responseHeaderVersion(version));
            ApiMessage response = api.messageType.newResponse();
            response.read(new ByteBufferAccessor(buffer), version);
            return response;
        }
    }

    public static void main(String[] arguments) throws Exception {
        List<String> brokers = Arrays.asList(arguments).subList(1, arguments.length);
        List<Client> admins = brokers.stream().map(address -> new Client(address, "admin")).toList();
        List<Client> alices = brokers.stream().map(address -> new Client(address, "alice")).toList();
        List<Acl> acls = acls();
        if (arguments[0].equals("some")) {
            acls = Arrays.asList(acls.get(0), acls.get(1), acls.get(2), acls.get(9), acls.get(16));
        }
        for (Client admin : admins) {
            awaitCoordinators(admin);
            createShareGroup(admin);
        }
        int requestCount = 0;
        int differing = 0;
        for (Acl granted : acls) {
            for (Client admin : admins) {
                allow(admin, granted);
            }
            for (Case one : cases()) {
                List<Uuid> topicIds = new ArrayList<>();
                for (Client admin : admins) {
                    topicIds.add(createTopic(admin, TOPIC));
                    if (one.api == ApiKeys.DELETE_TOPICS) {
                        createTopic(admin, DOOMED);
                    }
                }
                List<String> responses = new ArrayList<>();
                for (int broker = 0; broker < brokers.size(); broker++) {
                    ApiMessage request = one.request.apply(topicIds.get(broker));
                    responses.add(summarize(alices.get(broker).call(one.api, one.version, request), one.version));
                }
                requestCount++;
                if (responses.stream().distinct().count() > 1) {
                    differing++;
                    String what = granted == null ? "without an ACL" : "with " + granted.operation + " on " + granted.type;
                    System.out.println(one.api + " v" + one.version + " " + what + ":\n  " + String.join("\n  ", responses));
                }
            }
        }
        System.out.println(requestCount + " requests, " + differing + " with different responses");
        System.exit(differing == 0 && requestCount > 100 ? 0 : 1);
    }

    /** Returns the compared part of a response. */
    private static String summarize(ApiMessage response, int version) throws ReflectiveOperationException {
        if (response == null) {
            return "closed";
        }
        Class<?> converter = Class.forName(response.getClass().getName() + "JsonConverter");
        var write = converter.getMethod("write", response.getClass(), short.class);
        return summarize((JsonNode) write.invoke(null, response, (short) version));
    }

    private static String summarize(JsonNode node) {
        if (node.isArray()) {
            List<String> parts = new ArrayList<>();
            node.forEach(part -> parts.add(summarize(part)));
            parts.sort(null);
            return parts.toString();
        }
        TreeMap<String, String> fields = new TreeMap<>();
        node.fields().forEachRemaining(field -> {
            JsonNode value = field.getValue();
            if (value.isContainerNode()) {
                String inner = summarize(value);
                if (!inner.equals("[]") && !inner.equals("{}")) {
                    fields.put(field.getKey(), inner);
                }
            } else if (COMPARED_FIELDS.contains(field.getKey())) {
                fields.put(field.getKey(), value.asText());
            }
        });
        return node.isContainerNode() ? fields.toString() : node.asText();
    }

    /** Replaces all ACLs with this one for alice; null leaves none. */
    private static void allow(Client admin, Acl granted) throws IOException, InterruptedException {
        var all = new DeleteAclsRequestData.DeleteAclsFilter().setResourceTypeFilter((byte) 1)
            .setResourceNameFilter(null).setPrincipalFilter(null).setHostFilter(null).setPatternTypeFilter((byte) 1).setOperation((byte) 1).setPermissionType((byte) 1);
        admin.call(ApiKeys.DELETE_ACLS, 3, new DeleteAclsRequestData().setFilters(List.of(all)));
        awaitAcls(admin, 0);
        if (granted == null) {
            return;
        }
        var acl = new CreateAclsRequestData.AclCreation().setResourceType(granted.type.code())
            .setResourceName(granted.name)
            .setResourcePatternType((granted.type == ResourceType.CLUSTER ? PatternType.LITERAL
                : PatternType.PREFIXED).code())
            .setPrincipal("User:alice").setHost("*").setOperation(granted.operation.code())
            .setPermissionType((byte) 3);
        var creation = new CreateAclsRequestData().setCreations(List.of(acl));
        while (true) {
            var response = (CreateAclsResponseData) admin.call(ApiKeys.CREATE_ACLS, 3, creation);
            var code = response.results().get(0).errorCode();
            if (code == 0) {
                break;
            }
            // A node that has just started gets the newest metadata format a moment later.
            if (code != UNSUPPORTED_VERSION) {
                throw new IOException("no ACL: " + response);
            }
            Thread.sleep(20);
        }
        awaitAcls(admin, 1);
    }

    /** Kafka's brokers apply ACL changes after they have responded. */
    private static void awaitAcls(Client admin, int count) throws IOException, InterruptedException {
        var filter = new DescribeAclsRequestData().setResourceTypeFilter((byte) 1).setPatternTypeFilter((byte) 1)
            .setResourceNameFilter(null).setPrincipalFilter(null).setHostFilter(null).setOperation((byte) 1)
            .setPermissionType((byte) 1);
        while (((DescribeAclsResponseData) admin.call(ApiKeys.DESCRIBE_ACLS, 3, filter)).resources().size() != count) {
            Thread.sleep(5);
        }
    }

    /** Kafka creates internal topics and producer id blocks on first use, and rejects requests until then. */
    private static void awaitCoordinators(Client admin) throws IOException, InterruptedException {
        while (true) {
            var group = (OffsetFetchResponseData) admin.call(ApiKeys.OFFSET_FETCH, 8, offsetFetch(true));
            var ids = new DescribeTransactionsRequestData().setTransactionalIds(List.of(ID));
            var id = (DescribeTransactionsResponseData) admin.call(ApiKeys.DESCRIBE_TRANSACTIONS, 0, ids);
            var producer = (InitProducerIdResponseData) admin.call(ApiKeys.INIT_PRODUCER_ID, 4,
                new InitProducerIdRequestData().setTransactionalId(null));
            // The list requests need every partition of the coordinators.
            var allGroups = (ListGroupsResponseData) admin.call(ApiKeys.LIST_GROUPS, 4, new ListGroupsRequestData());
            var allIds = (ListTransactionsResponseData) admin.call(ApiKeys.LIST_TRANSACTIONS, 1,
                new ListTransactionsRequestData());
            if (allGroups.errorCode() == 0 && allIds.errorCode() == 0
                && producer.errorCode() == 0 && group.groups().get(0).errorCode() == 0
                && !LOADING.contains(id.transactionStates().get(0).errorCode())) {
                return;
            }
            admin.call(ApiKeys.FIND_COORDINATOR, 4, findCoordinator(0, GROUP));
            admin.call(ApiKeys.FIND_COORDINATOR, 4, findCoordinator(1, ID));
            Thread.sleep(20);
        }
    }

    /** Creates an empty share group with an offset. Success also shows that the share coordinator has loaded. */
    private static void createShareGroup(Client admin) throws IOException, InterruptedException {
        createTopic(admin, TOPIC);
        while (true) {
            var response = (AlterShareGroupOffsetsResponseData) admin.call(ApiKeys.ALTER_SHARE_GROUP_OFFSETS, 0,
                alterShareOffsets());
            if (response == null) {
                throw new IOException(admin.address + " closed the connection after AlterShareGroupOffsets");
            }
            if (response.errorCode() == 0 && response.responses().iterator().next().partitions().get(0).errorCode() == 0) {
                return;
            }
            Thread.sleep(20);
        }
    }

    /** Creates a topic unless it exists, and returns its id. */
    private static Uuid createTopic(Client admin, String name) throws IOException, InterruptedException {
        var request = new MetadataRequestData().setAllowAutoTopicCreation(false)
            .setTopics(List.of(new MetadataRequestData.MetadataRequestTopic().setName(name)));
        while (true) {
            var metadata = (MetadataResponseData) admin.call(ApiKeys.METADATA, 12, request);
            var topic = metadata.topics().iterator().next();
            if (topic.errorCode() == 0 && topic.partitions().get(0).errorCode() == 0) {
                return topic.topicId();
            }
            var topics = new CreateTopicsRequestData.CreatableTopicCollection();
            topics.add(new CreateTopicsRequestData.CreatableTopic().setName(name).setNumPartitions(1)
                .setReplicationFactor((short) 1));
            admin.call(ApiKeys.CREATE_TOPICS, 7, new CreateTopicsRequestData().setTopics(topics).setTimeoutMs(30_000));
            Thread.sleep(5);
        }
    }

    /** A heartbeat of an unknown member, which creates no group. */
    private static ApiMessage consumerHeartbeat(List<String> topics) {
        return new ConsumerGroupHeartbeatRequestData().setGroupId(GROUP).setMemberId("m").setMemberEpoch(1)
            .setSubscribedTopicNames(topics);
    }

    private static List<Acl> acls() {
        List<Acl> acls = new ArrayList<>();
        acls.add(null);
        for (AclOperation operation : List.of(AclOperation.READ, AclOperation.WRITE, AclOperation.CREATE,
                AclOperation.DELETE, AclOperation.ALTER, AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS,
                AclOperation.ALTER_CONFIGS)) {
            acls.add(new Acl(ResourceType.TOPIC, "t-", operation));
        }
        for (AclOperation operation : List.of(AclOperation.READ, AclOperation.DELETE, AclOperation.DESCRIBE,
                AclOperation.DESCRIBE_CONFIGS, AclOperation.ALTER_CONFIGS)) {
            acls.add(new Acl(ResourceType.GROUP, "g-", operation));
        }
        acls.add(new Acl(ResourceType.TRANSACTIONAL_ID, "x-", AclOperation.DESCRIBE));
        acls.add(new Acl(ResourceType.TRANSACTIONAL_ID, "x-", AclOperation.WRITE));
        for (AclOperation operation : List.of(AclOperation.ALTER, AclOperation.CREATE, AclOperation.DELETE,
                AclOperation.DESCRIBE, AclOperation.CLUSTER_ACTION, AclOperation.DESCRIBE_CONFIGS,
                AclOperation.ALTER_CONFIGS, AclOperation.IDEMPOTENT_WRITE)) {
            acls.add(new Acl(ResourceType.CLUSTER, "kafka-cluster", operation));
        }
        return acls;
    }

    private static ApiMessage produce(String transactionalId) {
        MemoryRecords records = transactionalId == null
            ? MemoryRecords.withRecords(Compression.NONE, new SimpleRecord("value".getBytes(StandardCharsets.UTF_8)))
            : MemoryRecords.withTransactionalRecords(Compression.NONE, 1L, (short) 0, 0,
                new SimpleRecord("value".getBytes(StandardCharsets.UTF_8)));
        var topics = new ProduceRequestData.TopicProduceDataCollection();
        for (String name : List.of(TOPIC, "t-none")) {
            topics.add(new ProduceRequestData.TopicProduceData().setName(name)
                .setPartitionData(List.of(new ProduceRequestData.PartitionProduceData().setRecords(records))));
        }
        return new ProduceRequestData().setAcks((short) 1).setTimeoutMs(5_000).setTransactionalId(transactionalId)
            .setTopicData(topics);
    }

    private static ApiMessage fetch(int replica) {
        List<FetchRequestData.FetchTopic> topics = new ArrayList<>();
        for (String name : List.of(TOPIC, "t-none")) {
            topics.add(new FetchRequestData.FetchTopic().setTopic(name).setPartitions(
                List.of(new FetchRequestData.FetchPartition().setPartitionMaxBytes(100))));
        }
        return new FetchRequestData().setReplicaId(replica).setMaxBytes(100).setTopics(topics);
    }

    private static ApiMessage metadata(boolean isAll) {
        List<MetadataRequestData.MetadataRequestTopic> topics = new ArrayList<>();
        for (String name : List.of(TOPIC, "t-none")) {
            topics.add(new MetadataRequestData.MetadataRequestTopic().setName(name));
        }
        return new MetadataRequestData().setTopics(isAll ? null : topics).setAllowAutoTopicCreation(false)
            .setIncludeClusterAuthorizedOperations(true).setIncludeTopicAuthorizedOperations(true);
    }

    private static ApiMessage offsetCommit() {
        List<OffsetCommitRequestData.OffsetCommitRequestTopic> topics = new ArrayList<>();
        for (String name : List.of(TOPIC, "t-none")) {
            topics.add(new OffsetCommitRequestData.OffsetCommitRequestTopic().setName(name).setPartitions(
                List.of(new OffsetCommitRequestData.OffsetCommitRequestPartition().setCommittedMetadata(""))));
        }
        return new OffsetCommitRequestData().setGroupId(GROUP).setTopics(topics);
    }

    private static ApiMessage offsetFetch(boolean isAll) {
        var topic = new OffsetFetchRequestData.OffsetFetchRequestTopics().setName(TOPIC).setPartitionIndexes(List.of(0));
        var group = new OffsetFetchRequestData.OffsetFetchRequestGroup().setGroupId(GROUP)
            .setTopics(isAll ? null : List.of(topic));
        return new OffsetFetchRequestData().setGroups(List.of(group));
    }

    private static ApiMessage findCoordinator(int type, String key) {
        return new FindCoordinatorRequestData().setKeyType((byte) type).setCoordinatorKeys(List.of(key));
    }

    private static ApiMessage createTopics() {
        var topics = new CreateTopicsRequestData.CreatableTopicCollection();
        topics.add(new CreateTopicsRequestData.CreatableTopic().setName("t-new").setNumPartitions(1)
            .setReplicationFactor((short) 1));
        return new CreateTopicsRequestData().setTopics(topics).setValidateOnly(true).setTimeoutMs(5_000);
    }

    private static ApiMessage deleteTopics() {
        List<DeleteTopicsRequestData.DeleteTopicState> topics = new ArrayList<>();
        for (String name : List.of(DOOMED, "t-none")) {
            topics.add(new DeleteTopicsRequestData.DeleteTopicState().setName(name));
        }
        return new DeleteTopicsRequestData().setTopics(topics).setTimeoutMs(5_000);
    }

    private static ApiMessage createPartitions() {
        var topics = new CreatePartitionsRequestData.CreatePartitionsTopicCollection();
        topics.add(new CreatePartitionsRequestData.CreatePartitionsTopic().setName(TOPIC).setCount(2)
            .setAssignments(null));
        return new CreatePartitionsRequestData().setTopics(topics).setValidateOnly(true).setTimeoutMs(5_000);
    }

    private static ApiMessage describeConfigs() {
        List<DescribeConfigsRequestData.DescribeConfigsResource> resources = new ArrayList<>();
        resources.add(new DescribeConfigsRequestData.DescribeConfigsResource().setResourceType((byte) 2)
            .setResourceName(TOPIC).setConfigurationKeys(List.of("none")));
        resources.add(new DescribeConfigsRequestData.DescribeConfigsResource().setResourceType((byte) 4)
            .setResourceName("1").setConfigurationKeys(List.of("none")));
        return new DescribeConfigsRequestData().setResources(resources);
    }

    private static ApiMessage alterConfigs() {
        var resources = new IncrementalAlterConfigsRequestData.AlterConfigsResourceCollection();
        resources.add(new IncrementalAlterConfigsRequestData.AlterConfigsResource().setResourceType((byte) 2)
            .setResourceName(TOPIC));
        resources.add(new IncrementalAlterConfigsRequestData.AlterConfigsResource().setResourceType((byte) 4)
            .setResourceName("1"));
        return new IncrementalAlterConfigsRequestData().setResources(resources).setValidateOnly(true);
    }

    private static ApiMessage replaceConfigs() {
        var resources = new AlterConfigsRequestData.AlterConfigsResourceCollection();
        resources.add(new AlterConfigsRequestData.AlterConfigsResource().setResourceType((byte) 2).setResourceName(TOPIC));
        return new AlterConfigsRequestData().setResources(resources).setValidateOnly(true);
    }

    private static ApiMessage addPartitions() {
        var topics = new AddPartitionsToTxnRequestData.AddPartitionsToTxnTopicCollection();
        topics.add(new AddPartitionsToTxnRequestData.AddPartitionsToTxnTopic().setName(TOPIC).setPartitions(List.of(0)));
        topics.add(new AddPartitionsToTxnRequestData.AddPartitionsToTxnTopic().setName("s-other").setPartitions(List.of(0)));
        return new AddPartitionsToTxnRequestData().setV3AndBelowTransactionalId(ID).setV3AndBelowTopics(topics);
    }

    private static ApiMessage txnOffsetCommit(Uuid topicId) {
        var partition = new TxnOffsetCommitRequestData.TxnOffsetCommitRequestPartition().setCommittedMetadata("");
        var topic = new TxnOffsetCommitRequestData.TxnOffsetCommitRequestTopic().setName(TOPIC).setTopicId(topicId)
            .setPartitions(List.of(partition));
        return new TxnOffsetCommitRequestData().setTransactionalId(ID).setGroupId(GROUP).setTopics(List.of(topic));
    }

    private static ApiMessage offsetDelete() {
        var topics = new OffsetDeleteRequestData.OffsetDeleteRequestTopicCollection();
        topics.add(new OffsetDeleteRequestData.OffsetDeleteRequestTopic().setName(TOPIC).setPartitions(
            List.of(new OffsetDeleteRequestData.OffsetDeleteRequestPartition())));
        return new OffsetDeleteRequestData().setGroupId(GROUP).setTopics(topics);
    }

    private static ApiMessage alterQuotas() {
        var entity = new AlterClientQuotasRequestData.EntityData().setEntityType("user").setEntityName("al");
        var op = new AlterClientQuotasRequestData.OpData().setKey("producer_byte_rate").setValue(1000.0);
        var entry = new AlterClientQuotasRequestData.EntryData().setEntity(List.of(entity)).setOps(List.of(op));
        return new AlterClientQuotasRequestData().setEntries(List.of(entry)).setValidateOnly(true);
    }

    private static ApiMessage listOffsets() {
        List<ListOffsetsRequestData.ListOffsetsTopic> topics = new ArrayList<>();
        for (String name : List.of(TOPIC, "t-none")) {
            topics.add(new ListOffsetsRequestData.ListOffsetsTopic().setName(name).setPartitions(
                List.of(new ListOffsetsRequestData.ListOffsetsPartition().setTimestamp(-2))));
        }
        return new ListOffsetsRequestData().setReplicaId(-1).setTopics(topics);
    }

    private static ApiMessage deleteRecords() {
        var partition = new DeleteRecordsRequestData.DeleteRecordsPartition();
        var topic = new DeleteRecordsRequestData.DeleteRecordsTopic().setName(TOPIC).setPartitions(List.of(partition));
        return new DeleteRecordsRequestData().setTopics(List.of(topic)).setTimeoutMs(5_000);
    }

    private static ApiMessage epochs() {
        var topics = new OffsetForLeaderEpochRequestData.OffsetForLeaderTopicCollection();
        topics.add(new OffsetForLeaderEpochRequestData.OffsetForLeaderTopic().setTopic(TOPIC).setPartitions(
            List.of(new OffsetForLeaderEpochRequestData.OffsetForLeaderPartition())));
        return new OffsetForLeaderEpochRequestData().setReplicaId(-1).setTopics(topics);
    }

    private static ApiMessage createAcls() {
        var acl = new CreateAclsRequestData.AclCreation().setResourceType((byte) 2).setResourceName("")
            .setPrincipal("User:bob").setHost("*").setOperation((byte) 3).setPermissionType((byte) 3);
        return new CreateAclsRequestData().setCreations(List.of(acl));
    }

    private static ApiMessage deleteAcls() {
        var filter = new DeleteAclsRequestData.DeleteAclsFilter().setResourceTypeFilter((byte) 2)
            .setResourceNameFilter("nothing").setPrincipalFilter(null).setHostFilter(null).setOperation((byte) 1).setPermissionType((byte) 1);
        return new DeleteAclsRequestData().setFilters(List.of(filter));
    }

    private static List<Case> cases() {
        List<Case> cases = new ArrayList<>();
        cases.add(new Case(ApiKeys.PRODUCE, 9, () -> produce(null)));
        cases.add(new Case(ApiKeys.PRODUCE, 9, () -> produce(ID)));
        cases.add(new Case(ApiKeys.FETCH, 12, () -> fetch(-1)));
        cases.add(new Case(ApiKeys.FETCH, 12, () -> fetch(2)));
        cases.add(new Case(ApiKeys.LIST_OFFSETS, 7, CompareAuthorization::listOffsets));
        cases.add(new Case(ApiKeys.METADATA, 10, () -> metadata(false)));
        cases.add(new Case(ApiKeys.METADATA, 10, () -> metadata(true)));
        cases.add(new Case(ApiKeys.FIND_COORDINATOR, 4, () -> findCoordinator(0, GROUP)));
        cases.add(new Case(ApiKeys.FIND_COORDINATOR, 4, () -> findCoordinator(1, ID)));
        cases.add(new Case(ApiKeys.OFFSET_COMMIT, 8, CompareAuthorization::offsetCommit));
        cases.add(new Case(ApiKeys.OFFSET_FETCH, 8, () -> offsetFetch(false)));
        cases.add(new Case(ApiKeys.OFFSET_FETCH, 8, () -> offsetFetch(true)));
        cases.add(new Case(ApiKeys.HEARTBEAT, 4, () -> new HeartbeatRequestData().setGroupId(GROUP).setMemberId("m")));
        cases.add(new Case(ApiKeys.SYNC_GROUP, 4, () -> new SyncGroupRequestData().setGroupId(GROUP).setMemberId("m")));
        cases.add(new Case(ApiKeys.LEAVE_GROUP, 2, () -> new LeaveGroupRequestData().setGroupId(GROUP).setMemberId("m")));
        cases.add(new Case(ApiKeys.JOIN_GROUP, 7, () -> new JoinGroupRequestData().setGroupId(GROUP).setMemberId("m")
            .setSessionTimeoutMs(10_000).setProtocolType("consumer")));
        cases.add(new Case(ApiKeys.DESCRIBE_GROUPS, 5, () -> new DescribeGroupsRequestData().setGroups(List.of(GROUP))
            .setIncludeAuthorizedOperations(true)));
        cases.add(new Case(ApiKeys.CONSUMER_GROUP_HEARTBEAT, 1, () -> consumerHeartbeat(null)));
        cases.add(new Case(ApiKeys.CONSUMER_GROUP_HEARTBEAT, 1, () -> consumerHeartbeat(List.of(TOPIC))));
        cases.add(new Case(ApiKeys.CONSUMER_GROUP_DESCRIBE, 1, () -> new ConsumerGroupDescribeRequestData()
            .setGroupIds(List.of(GROUP)).setIncludeAuthorizedOperations(true)));
        cases.add(new Case(ApiKeys.LIST_GROUPS, 4, ListGroupsRequestData::new));
        cases.add(new Case(ApiKeys.OFFSET_DELETE, 0, CompareAuthorization::offsetDelete));
        cases.add(new Case(ApiKeys.DELETE_GROUPS, 3, () -> new DeleteGroupsRequestData()
            .setGroupsNames(List.of("g-none"))));
        cases.add(new Case(ApiKeys.CREATE_TOPICS, 7, CompareAuthorization::createTopics));
        cases.add(new Case(ApiKeys.DELETE_TOPICS, 6, CompareAuthorization::deleteTopics));
        cases.add(new Case(ApiKeys.DELETE_RECORDS, 2, CompareAuthorization::deleteRecords));
        cases.add(new Case(ApiKeys.CREATE_PARTITIONS, 3, CompareAuthorization::createPartitions));
        cases.add(new Case(ApiKeys.INIT_PRODUCER_ID, 4, () -> new InitProducerIdRequestData().setTransactionalId(null)));
        cases.add(new Case(ApiKeys.INIT_PRODUCER_ID, 4, () -> new InitProducerIdRequestData().setTransactionalId(ID)
            .setTransactionTimeoutMs(10_000)));
        cases.add(new Case(ApiKeys.OFFSET_FOR_LEADER_EPOCH, 4, CompareAuthorization::epochs));
        cases.add(new Case(ApiKeys.ADD_PARTITIONS_TO_TXN, 3, CompareAuthorization::addPartitions));
        cases.add(new Case(ApiKeys.ADD_OFFSETS_TO_TXN, 3, () -> new AddOffsetsToTxnRequestData().setTransactionalId(ID)
            .setGroupId(GROUP).setProducerId(99)));
        cases.add(new Case(ApiKeys.END_TXN, 3, () -> new EndTxnRequestData().setTransactionalId(ID).setProducerId(99)));
        cases.add(Case.withTopicId(ApiKeys.TXN_OFFSET_COMMIT, 3, CompareAuthorization::txnOffsetCommit));
        cases.add(Case.withTopicId(ApiKeys.TXN_OFFSET_COMMIT, 6, CompareAuthorization::txnOffsetCommit));
        cases.add(new Case(ApiKeys.DESCRIBE_TRANSACTIONS, 0, () -> new DescribeTransactionsRequestData()
            .setTransactionalIds(List.of("x-none"))));
        cases.add(new Case(ApiKeys.LIST_TRANSACTIONS, 1, ListTransactionsRequestData::new));
        cases.add(new Case(ApiKeys.DESCRIBE_ACLS, 3, () -> new DescribeAclsRequestData().setResourceTypeFilter((byte) 2)
            .setPatternTypeFilter((byte) 1).setResourceNameFilter(null).setPrincipalFilter(null).setHostFilter(null)
            .setOperation((byte) 1).setPermissionType((byte) 1)));
        cases.add(new Case(ApiKeys.CREATE_ACLS, 3, CompareAuthorization::createAcls));
        cases.add(new Case(ApiKeys.DELETE_ACLS, 3, CompareAuthorization::deleteAcls));
        cases.add(new Case(ApiKeys.DESCRIBE_CONFIGS, 4, CompareAuthorization::describeConfigs));
        cases.add(new Case(ApiKeys.INCREMENTAL_ALTER_CONFIGS, 1, CompareAuthorization::alterConfigs));
        cases.add(new Case(ApiKeys.ALTER_CONFIGS, 2, CompareAuthorization::replaceConfigs));
        cases.add(new Case(ApiKeys.DESCRIBE_CLUSTER, 0, () -> new DescribeClusterRequestData()
            .setIncludeClusterAuthorizedOperations(true)));
        cases.add(new Case(ApiKeys.DESCRIBE_PRODUCERS, 0, () -> {
            var request = new DescribeProducersRequestData();
            request.topics().add(new DescribeProducersRequestData.TopicRequest().setName(TOPIC).setPartitionIndexes(List.of(0)));
            return request;
        }));
        cases.add(new Case(ApiKeys.DESCRIBE_TOPIC_PARTITIONS, 0, () -> new DescribeTopicPartitionsRequestData()
            .setTopics(List.of(new DescribeTopicPartitionsRequestData.TopicRequest().setName(TOPIC)))));
        cases.add(new Case(ApiKeys.DESCRIBE_CLIENT_QUOTAS, 1, DescribeClientQuotasRequestData::new));
        cases.add(new Case(ApiKeys.ALTER_CLIENT_QUOTAS, 1, CompareAuthorization::alterQuotas));
        cases.add(new Case(ApiKeys.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, DescribeUserScramCredentialsRequestData::new));
        cases.add(new Case(ApiKeys.ALTER_USER_SCRAM_CREDENTIALS, 0, () -> new AlterUserScramCredentialsRequestData()
            .setDeletions(List.of(new AlterUserScramCredentialsRequestData.ScramCredentialDeletion().setName("nobody")
                .setMechanism((byte) 1)))));
        cases.add(new Case(ApiKeys.ELECT_LEADERS, 2, () -> new ElectLeadersRequestData().setTopicPartitions(
            new ElectLeadersRequestData.TopicPartitionsCollection()).setTimeoutMs(5_000)));
        cases.add(new Case(ApiKeys.ALTER_PARTITION_REASSIGNMENTS, 0, () -> new AlterPartitionReassignmentsRequestData()
            .setTimeoutMs(5_000)));
        cases.add(new Case(ApiKeys.LIST_PARTITION_REASSIGNMENTS, 0, ListPartitionReassignmentsRequestData::new));
        cases.add(new Case(ApiKeys.UPDATE_FEATURES, 1, () -> new UpdateFeaturesRequestData().setValidateOnly(true)));
        cases.add(new Case(ApiKeys.UNREGISTER_BROKER, 0, () -> new UnregisterBrokerRequestData().setBrokerId(77)));
        cases.add(new Case(ApiKeys.LIST_CONFIG_RESOURCES, 0, ListConfigResourcesRequestData::new));
        cases.add(new Case(ApiKeys.DESCRIBE_LOG_DIRS, 4, DescribeLogDirsRequestData::new));
        cases.add(new Case(ApiKeys.ALTER_REPLICA_LOG_DIRS, 2, CompareAuthorization::alterLogDirs));
        cases.add(new Case(ApiKeys.WRITE_TXN_MARKERS, 1, CompareAuthorization::markers));
        cases.add(new Case(ApiKeys.DESCRIBE_QUORUM, 1, () -> new DescribeQuorumRequestData().setTopics(List.of(
            new DescribeQuorumRequestData.TopicData().setTopicName("__cluster_metadata")
                .setPartitions(List.of(new DescribeQuorumRequestData.PartitionData()))))));
        addShareCases(cases);
        addShareStateCases(cases);
        addStreamsCases(cases);
        return cases;
    }

    /** Returns a request of the latest version from the JSON format of Kafka's converters, with single quotes. */
    private static ApiMessage parse(ApiKeys api, String json, Object... arguments) {
        try {
            Class<?> converter = Class.forName(api.messageType.newRequest().getClass().getName() + "JsonConverter");
            JsonNode fields = new ObjectMapper().readTree(json.formatted(arguments).replace('\'', '"'));
            return (ApiMessage) converter.getMethod("read", JsonNode.class, short.class).invoke(null, fields, api.latestVersion());
        } catch (IOException | ReflectiveOperationException error) {
            throw new IllegalArgumentException(api + ": " + json, error);
        }
    }

    private static ApiMessage alterShareOffsets() {
        return parse(ApiKeys.ALTER_SHARE_GROUP_OFFSETS,
            "{'groupId':'%s','topics':[{'topicName':'%s','partitions':[{'partitionIndex':0,'startOffset':0}]}]}", SHARE_GROUP, TOPIC);
    }

    private static void addShareCases(List<Case> cases) {
        // A heartbeat of an unknown member, which leaves the group empty.
        for (List<String> topics : Arrays.asList(null, List.of(TOPIC))) {
            cases.add(new Case(ApiKeys.SHARE_GROUP_HEARTBEAT, 1, () -> new ShareGroupHeartbeatRequestData()
                .setGroupId(SHARE_GROUP).setMemberId("m").setMemberEpoch(1).setSubscribedTopicNames(topics)));
        }
        cases.add(new Case(ApiKeys.SHARE_GROUP_DESCRIBE, 1, () -> new ShareGroupDescribeRequestData()
            .setGroupIds(List.of(SHARE_GROUP)).setIncludeAuthorizedOperations(true)));
        cases.add(Case.withTopicId(ApiKeys.SHARE_FETCH, 2, topicId -> {
            var topic = new ShareFetchRequestData.FetchTopic().setTopicId(topicId);
            topic.partitions().add(new ShareFetchRequestData.FetchPartition());
            var request = new ShareFetchRequestData().setGroupId(SHARE_GROUP).setMemberId("m").setMaxRecords(1).setBatchSize(1);
            request.topics().add(topic);
            return request;
        }));
        // This continues the session that the ShareFetch has opened.
        cases.add(Case.withTopicId(ApiKeys.SHARE_ACKNOWLEDGE, 2, topicId -> parse(ApiKeys.SHARE_ACKNOWLEDGE,
            "{'groupId':'%s','memberId':'m','shareSessionEpoch':1,'isRenewAck':false,'topics':[{'topicId':'%s','partitions':"
                + "[{'partitionIndex':0,'acknowledgementBatches':[{'firstOffset':0,'lastOffset':0,'acknowledgeTypes':[1]}]}]}]}",
            SHARE_GROUP, topicId)));
        for (String topics : List.of("null", "[{'topicName':'" + TOPIC + "','partitions':[0]}]")) {
            cases.add(new Case(ApiKeys.DESCRIBE_SHARE_GROUP_OFFSETS, 1, () -> parse(ApiKeys.DESCRIBE_SHARE_GROUP_OFFSETS,
                "{'groups':[{'groupId':'%s','topics':%s}]}", SHARE_GROUP, topics)));
        }
        cases.add(new Case(ApiKeys.ALTER_SHARE_GROUP_OFFSETS, 0, CompareAuthorization::alterShareOffsets));
        cases.add(new Case(ApiKeys.DELETE_SHARE_GROUP_OFFSETS, 0, () -> parse(ApiKeys.DELETE_SHARE_GROUP_OFFSETS,
            "{'groupId':'%s','topics':[{'topicName':'%s'}]}", SHARE_GROUP, TOPIC)));
    }

    private static void addShareStateCases(List<Case> cases) {
        cases.add(new Case(ApiKeys.FIND_COORDINATOR, 6, () -> findCoordinator(2, STATE_GROUP + ":" + new Uuid(7, 7) + ":0")));
        // Each API takes the fields that it has.
        String json = "{'groupId':'%s','topics':[{'topicId':'%s','partitions':[{'partition':0,'stateEpoch':1,'leaderEpoch':0,"
            + "'startOffset':0,'deliveryCompleteCount':0,'stateBatches':[]}]}]}";
        for (ApiKeys api : List.of(ApiKeys.INITIALIZE_SHARE_GROUP_STATE, ApiKeys.READ_SHARE_GROUP_STATE,
                ApiKeys.WRITE_SHARE_GROUP_STATE, ApiKeys.READ_SHARE_GROUP_STATE_SUMMARY, ApiKeys.DELETE_SHARE_GROUP_STATE)) {
            cases.add(Case.withTopicId(api, api.latestVersion(), topicId -> parse(api, json, STATE_GROUP, topicId)));
        }
    }

    /** No single ACL allows a join, so the group never exists. */
    private static void addStreamsCases(List<Case> cases) {
        cases.add(new Case(ApiKeys.STREAMS_GROUP_HEARTBEAT, 1, () -> new StreamsGroupHeartbeatRequestData()
            .setGroupId(STREAMS_GROUP).setMemberId("m").setMemberEpoch(1)));
        var subtopology = new StreamsGroupHeartbeatRequestData.Subtopology().setSubtopologyId("0").setSourceTopics(List.of(TOPIC));
        cases.add(new Case(ApiKeys.STREAMS_GROUP_HEARTBEAT, 1, () -> new StreamsGroupHeartbeatRequestData()
            .setGroupId(STREAMS_GROUP).setMemberId("m").setProcessId("p").setRebalanceTimeoutMs(10_000)
            .setActiveTasks(List.of()).setStandbyTasks(List.of()).setWarmupTasks(List.of())
            .setTopology(new StreamsGroupHeartbeatRequestData.Topology().setSubtopologies(List.of(subtopology)))));
        cases.add(new Case(ApiKeys.STREAMS_GROUP_DESCRIBE, 1, () -> new StreamsGroupDescribeRequestData()
            .setGroupIds(List.of(STREAMS_GROUP)).setIncludeAuthorizedOperations(true)));
        cases.add(new Case(ApiKeys.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE, 0, () ->
            new StreamsGroupTopologyDescriptionUpdateRequestData().setGroupId(STREAMS_GROUP).setMemberId("m")));
    }

    private static ApiMessage alterLogDirs() {
        var directory = new AlterReplicaLogDirsRequestData.AlterReplicaLogDir().setPath("/nowhere");
        directory.topics().add(new AlterReplicaLogDirsRequestData.AlterReplicaLogDirTopic().setName(TOPIC)
            .setPartitions(List.of(0)));
        var request = new AlterReplicaLogDirsRequestData();
        request.dirs().add(directory);
        return request;
    }

    private static ApiMessage markers() {
        var topic = new WriteTxnMarkersRequestData.WritableTxnMarkerTopic().setName("t-missing")
            .setPartitionIndexes(List.of(0));
        return new WriteTxnMarkersRequestData().setMarkers(List.of(
            new WriteTxnMarkersRequestData.WritableTxnMarker().setProducerId(99).setTopics(List.of(topic))));
    }
}
