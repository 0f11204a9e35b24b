// The tenants, where their records are, and how long and how fully these are kept.
import { api, ok, type Schemas, useRead } from "../../api/client";
import { useTenants } from "../../api/reads";
import { ChangeButton, Input, Select, unacknowledged, type Values } from "../../components/Form";
import { Card, Notice } from "../../components/Layout";
import { Failure, Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Checkbox, useMayOperate } from "./shared";

type Tenant = Schemas["TenantSpec"];

/** The classes of records, with the node's default times. */
const CLASSES = [
  { name: "routine", label: "Allowed actions", usual: "365d" },
  { name: "notable", label: "Other actions", usual: "7y" },
  { name: "administrative", label: "What people did", usual: "7y" },
] as const;

const REDACTIONS = [
  ["none", "None: actions are stored whole"],
  ["minimal", "Minimal: cards, account numbers, secrets"],
  ["standard", "Standard: also mail, phone and host addresses"],
  ["aggressive", "Aggressive: also all long numbers"],
] as const;

function put(tenant: string, body: Tenant) {
  return ok(api.PUT("/v1/tenants/{tenant}", { params: { path: { tenant } }, body }));
}

/** The settings that differ from what the form began with. The node keeps those that are absent. */
function changes(values: Values, old: Tenant): Tenant {
  const changed = (name: string, before: string) => (values(name) === before ? undefined : values(name));
  const ages = CLASSES.map(({ name, usual }) => [name, changed(name, old.retention?.[name] ?? usual)]).filter(
    ([, age]) => age,
  );
  const text_search = !!values("text_search");
  return {
    // An absent placement is not kept: it stands for the default, and would be refused.
    placement: old.placement,
    retention: ages.length > 0 ? Object.fromEntries(ages) : undefined,
    storage_redaction: changed("storage_redaction", old.storage_redaction ?? "none") as
      | Schemas["Redaction"]
      | undefined,
    time_zone: changed("time_zone", old.time_zone ?? "UTC"),
    text_search: text_search === !!old.text_search ? undefined : text_search,
  };
}

async function create(values: Values) {
  const tenants = await ok(api.GET("/v1/tenants"));
  if (tenants.some(({ tenant }) => tenant === values("name"))) throw new Error("A tenant of this name exists");
  return unacknowledged(await put(values("name"), { ...changes(values, {}), home: values("home") || undefined }));
}

export function Tenants() {
  const mayOperate = useMayOperate();
  const button = mayOperate && (
    <ChangeButton label="Create tenant" className="primary" title="Create a tenant" confirm="Create" change={create}>
      <Input label="Name" name="name" required hint="It cannot be changed later." />
      <HomeField />
      <TenantFields tenant={{}} />
    </ChangeButton>
  );
  return (
    <Card title="Tenants" actions={button}>
      <p className="muted">A tenant is a team or a customer, with agents, limits and records of its own.</p>
      <Loaded from={useTenants()}>
        {(tenants) => (
          <Table
            rows={tenants.toSorted((one, other) => (one.tenant ?? "").localeCompare(other.tenant ?? ""))}
            rowKey={({ tenant }) => tenant ?? ""}
            empty="There is no tenant yet."
            columns={[
              {
                title: "Tenant",
                cell: ({ tenant }) => (
                  <strong>
                    <Text>{tenant}</Text>
                  </strong>
                ),
              },
              { title: "Home", cell: (tenant) => <Homes {...tenant} /> },
              { title: "Records are kept", cell: (tenant) => <Retention {...tenant} /> },
              { title: "Redaction", cell: (tenant) => tenant.storage_redaction ?? "none" },
              { title: "Time zone", cell: (tenant) => <Text>{tenant.time_zone ?? "UTC"}</Text> },
              mayOperate && { title: "Actions", kind: "actions", cell: (tenant) => <EditButton tenant={tenant} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Homes({ home, agent_homes }: Tenant) {
  return (
    <>
      <Text>{home ?? "–"}</Text>
      {agent_homes?.map((rule) => (
        <small key={rule.agents}>
          <Text>{`${rule.agents} in ${rule.home}`}</Text>
        </small>
      ))}
    </>
  );
}

function Retention({ retention }: Tenant) {
  return CLASSES.map(({ name, label, usual }) => (
    <div key={name}>
      <span className="muted">{label}:</span> {retention?.[name] ?? usual}
    </div>
  ));
}

function EditButton({ tenant }: { tenant: Tenant }) {
  const change = async (values: Values) => unacknowledged(await put(tenant.tenant ?? "", changes(values, tenant)));
  return (
    <ChangeButton label="Edit" className="small" title={`Edit tenant ${tenant.tenant}`} confirm="Save" change={change}>
      <Notice tone="warn">
        A shorter time makes older records unreadable at once. A longer one does not bring them back.
      </Notice>
      <TenantFields tenant={tenant} />
    </ChangeButton>
  );
}

function HomeField() {
  const { data, error } = useRead(["homes"], () => ok(api.GET("/v1/homes")), { every: false });
  const homes = data?.homes.map(({ name, region }) => [name, `${name} (region ${region})`] as const) ?? [];
  return (
    <>
      <Select
        label="Home"
        name="home"
        options={[["", "The one in this node's region"], ...homes]}
        hint="Where its records are. It cannot be changed later."
      />
      <Failure error={error} />
    </>
  );
}

function TenantFields({ tenant }: { tenant: Tenant }) {
  return (
    <>
      <fieldset>
        <legend>How long records are kept, such as 36h, 30d, 7y or forever</legend>
        <div className="thirds">
          {CLASSES.map(({ name, label, usual }) => (
            <Input key={name} label={label} name={name} required defaultValue={tenant.retention?.[name] ?? usual} />
          ))}
        </div>
      </fieldset>
      <Select
        label="Redaction"
        name="storage_redaction"
        options={REDACTIONS}
        defaultValue={tenant.storage_redaction ?? "none"}
        hint="What is masked before an action is stored, from now on. Its home may mask more."
      />
      <Input
        label="Time zone"
        name="time_zone"
        required
        defaultValue={tenant.time_zone ?? "UTC"}
        hint="For rules about hours and days, such as Europe/Berlin."
      />
      <Checkbox name="text_search" defaultChecked={!!tenant.text_search}>
        Index the words of its records for search
      </Checkbox>
    </>
  );
}
